"""An empty directory does not prove that a group is new, and yet a healthy node never waits for ever."""

import asyncio
import math

import pytest
from virtual_hosts import Hosts, address, play

from pyraft.host import GroupOptions, NotServedError

LEASES = GroupOptions(lease_reads=True, promise_lease=True)


def waits_for(ids):
    return pytest.raises(NotServedError, match=f"never met its initial member, node {ids}. .* mount this node's volume")


async def with_a_write(hosts, options=None):
    await hosts.start_all("main", options=options)
    await hosts.propose(1, b"kept")
    for id in hosts.founders:
        await hosts.read(id)


def kill_all(hosts, loses_power=False):
    for id in list(hosts.hosts):
        hosts.kill(id, loses_power=loses_power)


async def start(hosts, ids, *groups, options=None):
    for id in ids:
        await hosts.start(id, *groups, options=options)


async def stale_read(hosts, id):
    await hosts.on(id, hosts.group(id).read(max_age=math.inf))
    return hosts.notebooks[id, "main"].lines


async def join(hosts, id, name, member=1):
    await hosts.start(id, name)
    await hosts.on(member, hosts.group(member, name).change(add={id: address(id)}))
    await hosts.read(id, name)


# -- emptied directories


@pytest.mark.parametrize(("size", "emptied", "absent"), [(3, (1, 2), "3"), (5, (2, 3, 5), "1, 4")])
def test_emptied_majority_serves_nothing_until_it_has_its_volumes_again(size, emptied, absent, caplog):
    async def scenario(hosts: Hosts):
        await with_a_write(hosts)
        kill_all(hosts, loses_power=True)
        volumes = {id: hosts.disks.pop(id) for id in emptied}
        await start(hosts, emptied, "main")
        first = emptied[0]
        group = hosts.group(first)
        for call in (group.propose(b"x"), group.read(), group.read(max_age=math.inf), group.campaign()):
            with waits_for(absent):
                await hosts.on(first, call)
        assert f"node {absent}" in group.status().why_waiting
        assert "mount this node's volume" in caplog.text
        kill_all(hosts)
        hosts.disks.update(volumes)
        await start(hosts, emptied, "main")
        assert await hosts.read(first) == [b"kept"]

    play(scenario, size)


@pytest.mark.parametrize("loses_power", [False, True])
def test_own_snapshot_and_a_restart_do_not_make_an_empty_group_look_old(loses_power):
    async def scenario(hosts: Hosts):
        await start(hosts, (1, 2), "main")
        await asyncio.sleep(1)
        for id in (1, 2):
            assert await hosts.on(id, hosts.group(id).snapshot()) == 3
        kill_all(hosts, loses_power)
        await start(hosts, (1, 2), "main")
        with waits_for(3):
            await stale_read(hosts, 1)
        with pytest.raises(NotServedError, match="no backup: this node has received nothing"):
            await hosts.on(1, anext(hosts.group(1).backup(max_age=math.inf)))
        await hosts.start(3, "main")
        assert await hosts.propose(1) == b"1"

    play(scenario)


# -- healthy nodes


@pytest.mark.parametrize("loses_power", [False, True])
def test_majority_is_enough_for_old_and_new_groups_after_the_first_start(loses_power):
    async def scenario(hosts: Hosts):
        await with_a_write(hosts)
        kill_all(hosts, loses_power)
        await start(hosts, (2, 3), "main", "new")
        assert await hosts.read(2) == [b"kept"]
        assert await hosts.propose(2, name="new") == b"1"

    play(scenario)


def test_founders_need_not_run_at_the_same_time_if_one_of_them_has_met_the_others():
    async def scenario(hosts: Hosts):
        await start(hosts, (2, 3), "main")
        await asyncio.sleep(1)
        hosts.kill(3)
        await hosts.start(1, "main")
        assert await hosts.propose(1) == b"1"

    play(scenario)


@pytest.mark.parametrize("options", [None, LEASES], ids=["quorum reads", "leases"])
def test_late_founder_that_lacks_a_directory_votes_for_a_node_with_data(options, monkeypatch):
    async def scenario(hosts: Hosts):
        await start(hosts, (1, 2), "main", options=options)
        await hosts.start(3)
        await hosts.propose(1, b"kept")
        await hosts.read(2)
        kill_all(hosts)
        await start(hosts, (2, 3), "main", options=options)
        monkeypatch.setattr(hosts.group(3).driver.elections, "why_not_first", lambda: "it lacks a directory")
        assert await hosts.read(3) == [b"kept"]

    play(scenario)


@pytest.mark.parametrize("options", [None, LEASES, GroupOptions(idle_ticks=5)], ids=["plain", "leases", "quiesced"])
@pytest.mark.parametrize("leader_stays", [False, True])
def test_founder_that_opens_a_running_group_late_follows_and_votes(options, leader_stays):
    async def scenario(hosts: Hosts):
        await with_a_write(hosts)
        for id in (1, 2):
            await hosts.open_group(id, "new", options=options)
        await hosts.lead(1, "new")
        await hosts.propose(1, b"early", "new")
        await asyncio.sleep(3)
        if not leader_stays:
            hosts.kill(1)
        await hosts.open_group(3, "new", options=options)
        assert await hosts.serves(3, "new")
        assert await hosts.read(3, "new") == [b"early"]

    play(scenario)


@pytest.mark.parametrize("restarts", [False, True])
def test_new_group_serves_without_a_founder_that_only_another_member_has_met(restarts):
    async def scenario(hosts: Hosts):
        await hosts.start(1, "with 2", "with 3", "with 4")
        for id in (2, 3):
            await join(hosts, id, f"with {id}")
        await asyncio.sleep(20)  # They have stopped asking for admission.
        for id in (2, 3):
            for other in (2, 3, 4):
                hosts.hosts[id].add_node(other, address(other))
            await hosts.open_group(id, "new", [2, 3, 4])
        with waits_for(4):
            await hosts.read(2, "new")
        if restarts:
            for id in (2, 3):
                hosts.kill(id, loses_power=True)
                await hosts.start(id, f"with {id}")
            await asyncio.sleep(20)
            for id in (2, 3):
                await hosts.open_group(id, "new", [2, 3, 4])
        hosts.network.cut |= {(2, 4), (4, 2), (3, 4), (4, 3)}
        await join(hosts, 4, "with 4")
        hosts.kill(4)
        assert await hosts.serves(2, "new")

    play(scenario, 1)


def test_new_group_stops_waiting_for_a_founder_that_never_ran_once_that_is_removed():
    async def scenario(hosts: Hosts):
        await with_a_write(hosts)
        await hosts.on(1, hosts.group(1).change(learners={3: address(3)}))
        for id in (1, 2):
            await hosts.read(id)
            await hosts.open_group(id, "new", [1, 2, 3])
        with waits_for(3):
            await hosts.read(1, "new")
        await hosts.on(1, hosts.group(1).change(remove=[3]))
        assert await hosts.serves(1, "new")

    play(scenario, 2)


# -- stale reads


@pytest.mark.parametrize("compacts", [False, True])
def test_joiner_serves_stale_reads_only_once_it_has_received_the_state(compacts):
    async def scenario(hosts: Hosts):
        await with_a_write(hosts, GroupOptions(catch_up_entries=0))
        if compacts:
            await hosts.on(1, hosts.group(1).snapshot())
        await hosts.start(2, "main")
        with pytest.raises(NotServedError):
            await stale_read(hosts, 2)
        await hosts.on(1, hosts.group(1).change(learners={2: address(2)}))
        await hosts.read(2)
        await asyncio.sleep(3)
        kill_all(hosts)
        await hosts.start(2, "main")
        assert await stale_read(hosts, 2) == [b"kept"]

    play(scenario, 1)


# -- a second group of one name


async def with_orders_on_node_2(hosts):
    await with_a_write(hosts)
    await join(hosts, 2, "main")
    await hosts.open_group(2, "orders", [2])
    await hosts.propose(2, b"first", "orders")
    await asyncio.sleep(1)


@pytest.mark.parametrize("restarts", [False, True])
def test_node_waits_to_be_added_to_a_group_that_a_connected_node_serves(restarts):
    async def scenario(hosts: Hosts):
        await with_orders_on_node_2(hosts)
        await hosts.open_group(1, "orders")
        if restarts:
            hosts.kill(1, loses_power=True)
            await hosts.start(1, "orders", "main")
        with pytest.raises(NotServedError, match=r"not a member of the group yet.* needs another name"):
            await hosts.propose(1, name="orders")
        await hosts.on(2, hosts.group(2, "orders").change(learners={1: address(1)}))
        assert await hosts.read(1, "orders") == [b"first"]

    play(scenario, 1)


def test_group_that_was_bootstrapped_just_before_a_member_of_its_namesake_connected_elects_no_leader():
    async def scenario(hosts: Hosts):
        await with_orders_on_node_2(hosts)
        hosts.kill(1)
        await hosts.start(1, "orders", "main")
        with pytest.raises(NotServedError, match=r"node 2 already serves a group of this name.* destroy the group"):
            await hosts.propose(1, name="orders")
        await hosts.on(1, hosts.hosts[1].destroy_group("orders"))
        await join(hosts, 3, "orders", member=2)
        assert await hosts.read(3, "orders") == [b"first"]

    play(scenario, 1)


def test_name_of_a_group_whose_members_are_gone_can_be_used_again():
    async def scenario(hosts: Hosts):
        await with_orders_on_node_2(hosts)
        hosts.kill(2)
        await asyncio.sleep(1)
        await hosts.open_group(1, "orders")
        assert await hosts.propose(1, name="orders") == b"1"

    play(scenario, 1)
