"""Member health (`why_unfit`), as used by readiness, the status check, draining and the choice of a leader."""

import asyncio
from dataclasses import replace

import pytest
from virtual_hosts import Hosts, play

from pyraft.admin import Health
from pyraft.admin.state import describe
from pyraft.admin.status import summarize
from pyraft.host import GroupOptions, Limits, NotServedError

NAMES = ["main", *(f"other-{number}" for number in range(20))]
SHORT_LOG = GroupOptions(snapshot_entries=5, catch_up_entries=1)


async def problems(hosts: Hosts, *ids: int) -> list[str]:
    """Return what `pyraft status --check` finds if these nodes have admin ports."""
    states = {f"http://{id}": await hosts.on(id, describe(hosts.hosts[id], ())) for id in ids or hosts.hosts}
    return summarize(states, [1], {}).problems


async def return_far_behind(hosts: Hosts, *names: str) -> None:
    """Node 3 comes back, and needs a snapshot that takes some twenty seconds."""
    await hosts.start_all(*names, options=SHORT_LOG)
    for name in names:  # Node 3 misses no election, so it lacks nothing in the other groups.
        await hosts.lead(1, name)
        await hosts.read(3, name)
    hosts.kill(3)
    for _ in range(20):
        await hosts.propose(1, bytes(100_000))
    hosts.network.bytes_per_second[3] = 200_000
    await hosts.start(3, *names, options=SHORT_LOG)
    await asyncio.sleep(6)


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, len(NAMES)])
def test_a_node_that_lacks_committed_entries_fails_readiness_and_the_status_check(count):
    async def scenario(hosts: Hosts) -> None:
        await return_far_behind(hosts, *NAMES[:count])
        assert await hosts.on(3, Health(hosts.hosts[3]).problem())
        assert not await hosts.on(2, Health(hosts.hosts[2]).problem())
        for asked in ((1, 2, 3), (2,)):
            assert "group main: node 3 " in "".join(await problems(hosts, *asked))
        await hosts.until(lambda: len(hosts.notebooks[3, "main"].lines) == 20, 60)
        await asyncio.sleep(2)
        assert (await hosts.on(3, Health(hosts.hosts[3]).problem()), await problems(hosts)) == ("", [])

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("election_ticks", [10, 100], ids=["longer than an election timeout", "shorter"])
@pytest.mark.parametrize("snapshot_seconds", [4, 8], ids=["a read outlasts it", "no read outlasts it"])
def test_node_catching_up_by_snapshot_is_unhealthy_until_it_has_the_entries_committed_meanwhile(
    snapshot_seconds, election_ticks
):
    async def scenario(hosts: Hosts) -> None:
        options = GroupOptions(snapshot_entries=10, catch_up_entries=1, slow_follower_bytes=0)
        await hosts.start_all("main", options=options)
        await hosts.lead(1)
        hosts.kill(3)
        for _ in range(25):  # the log ends with a snapshot, so that it alone satisfies an early read
            await hosts.propose(1, bytes(snapshot_seconds * 10_000))
        hosts.latency = 0.05
        options = replace(options, election_ticks=election_ticks)
        await hosts.start(3, "main", options=options, limits=Limits(snapshot_bytes_per_second_in=500_000))
        await asyncio.sleep(2)
        for _ in range(3):
            await hosts.propose(1)
        assert not hosts.notebooks[3, "main"].lines, "the snapshot is still on its way"
        await hosts.until(lambda: not hosts.group(3).why_unfit() or not hosts.group(1).why_unfit(3))
        assert len(hosts.notebooks[3, "main"].lines) == 28

    play(scenario)


@pytest.mark.slow
def test_a_leader_transfer_waits_for_its_target_to_catch_up_while_writes_continue():
    async def scenario(hosts: Hosts) -> None:
        await return_far_behind(hosts, "main")
        with pytest.raises(NotServedError, match="node 3 has not caught up") as caught:
            await hosts.on(1, hosts.group(1).transfer(3))
        assert not caught.value.may_still_happen
        transfer = hosts.on(1, hosts.group(1).transfer(3, seconds=60))
        await asyncio.sleep(0.2)
        await asyncio.wait_for(hosts.propose(1), 0.1)
        assert not transfer.done()
        assert await transfer == 3

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 2, 3])
def test_idle_groups_pass_the_health_check_and_are_not_woken_by_it(size):
    async def scenario(hosts: Hosts) -> None:
        await hosts.start_all(*NAMES)
        groups = [group for host in hosts.hosts.values() for group in host.groups.values()]
        await hosts.until(lambda: all(group.status().is_resting for group in groups))
        assert (await problems(hosts), await hosts.on(1, Health(hosts.hosts[1]).problem())) == ([], "")
        assert all(group.status().is_resting for group in groups)

    play(scenario, size)


def test_a_member_that_reopens_its_group_becomes_healthy_without_new_writes():
    async def scenario(hosts: Hosts) -> None:
        options = GroupOptions(idle_ticks=0)
        await hosts.start_all("main", options=options)
        await hosts.lead(1)
        await hosts.on(3, hosts.hosts[3].close_group("main"))
        await asyncio.sleep(0.05)
        assert hosts.group(1).why_unfit(3) == "it has not opened the group"
        await hosts.open_group(3, "main", options=options)
        await hosts.until(lambda: not hosts.group(3).why_unfit() and not hosts.group(1).why_unfit(3), 1)
        hosts.kill(3)
        await hosts.until(lambda: hosts.group(1).why_unfit(3) == "it is not connected", 1)

    play(scenario)


def hold_up(hosts: Hosts, id: int):
    """Let a node take entries and apply none; return what ends that."""
    driven = hosts.group(id).driver._driven
    driven.pause_applying()
    return driven.resume_applying


@pytest.mark.slow
def test_a_node_that_has_the_log_and_has_not_applied_it_is_not_made_leader():
    async def scenario(hosts: Hosts) -> None:
        await hosts.start_all("main")
        await hosts.lead(1)
        resume = hold_up(hosts, 3)
        await hosts.on(1, hosts.group(1).change(priorities={3: 5}))
        await asyncio.sleep(15)
        assert hosts.group(1).leader == 1
        await hosts.on(1, hosts.hosts[1].drain())
        assert hosts.group(1).leader == 2
        resume()
        await hosts.until(lambda: hosts.group(1).leader == 3)

    play(scenario)


@pytest.mark.parametrize(("slow", "other"), [(2, 3), (3, 2)])
def test_a_follower_behind_on_applying_lets_the_other_follower_win_the_election(slow, other):
    async def scenario(hosts: Hosts) -> None:
        await hosts.start_all("main")
        await hosts.lead(1)
        hold_up(hosts, slow)
        await hosts.propose(1)
        await asyncio.sleep(2)
        hosts.kill(1)
        await hosts.until(lambda: hosts.group(other).leader not in (0, 1))
        assert hosts.group(other).leader == other

    play(scenario)


@pytest.mark.slow
def test_two_nodes_that_know_of_their_removal_do_not_pass_the_leadership_back_and_forth():
    async def scenario(hosts: Hosts) -> None:
        await hosts.start_all("main")
        await hosts.lead(1)
        hosts.kill(3)
        for id in (1, 2):
            hosts.group(id).driver.membership.note_removal()  # as a node does that has recovered the group without them
        await asyncio.sleep(3)
        term = hosts.group(1).term
        await asyncio.sleep(30)
        assert hosts.group(1).term == term

    play(scenario)


def test_a_node_that_has_not_opened_the_group_is_unhealthy():
    async def scenario(hosts: Hosts) -> None:
        await hosts.start_all("main")
        await hosts.lead(1)
        await asyncio.sleep(1)
        hosts.kill(3)
        await hosts.start(3)
        await asyncio.sleep(5)
        assert hosts.group(1).why_unfit(3) == "it has not opened the group"
        assert await problems(hosts)
        assert await problems(hosts, 1)

    play(scenario)


@pytest.mark.slow
def test_node_catching_up_by_a_slow_append_is_unhealthy_until_it_has_the_entries_committed_meanwhile():
    async def scenario(hosts: Hosts) -> None:
        await hosts.start_all("main")
        await hosts.lead(1)
        hosts.kill(3)
        await hosts.propose(1, bytes(100_000))
        hosts.network.bytes_per_second[3] = 20_000
        await hosts.start(3, "main")
        await asyncio.sleep(3)
        assert not hosts.notebooks[3, "main"].lines, "the append is still on its way"
        await hosts.propose(1, bytes(60_000))
        await hosts.until(lambda: not hosts.group(3).why_unfit() or not hosts.group(1).why_unfit(3), 60)
        assert len(hosts.notebooks[3, "main"].lines) == 2

    play(scenario)


@pytest.mark.parametrize("size", [1, 100_000], ids=["one append", "several appends"])
def test_a_new_leaders_stale_commit_index_does_not_make_a_restarted_node_healthy(size):
    async def scenario(hosts: Hosts) -> None:
        await hosts.start_all("main")
        await hosts.lead(1)
        await hosts.propose(1)
        await asyncio.sleep(1)
        hosts.kill(2)
        hosts.kill(3)
        writes = [hosts.propose(1, bytes(size)) for _ in range(20)]
        await asyncio.gather(*writes, return_exceptions=True)
        assert hosts.group(1).leader == 0
        hosts.latency = 0.05
        await hosts.start(3, "main")
        await hosts.until(lambda: not hosts.group(3).why_unfit() or not hosts.group(1).why_unfit(3))
        assert len(hosts.notebooks[3, "main"].lines) == 21

    play(scenario)
