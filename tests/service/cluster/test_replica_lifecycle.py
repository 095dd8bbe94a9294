"""Bootstrap, replacement and scaling of replicas that share one settings template, in virtual time."""

import asyncio
import functools
import logging
import re
from dataclasses import replace
from itertools import count

import pytest
from shops import Shop

from pyraft.disk.interface import Admission
from pyraft.host import GroupOptions
from pyraft.service import NotServedError, RemovedError, Service, Table
from pyraft.service.statemachine.protocol_versions import LEVELS
from rafttest.service import run
from tests.simulators.deployment.cluster import Replicas

APP = Service(Shop)
QUICK = GroupOptions(election_ticks=5, request_seconds=2.0)


def virtual(test):
    @functools.wraps(test)
    def running(*args, **kwargs):
        run(test(*args, **kwargs), seconds=300)

    return running


async def ready(cluster, replicas=None, seconds=10):
    async with asyncio.timeout(seconds):
        while not await cluster.are_ready(replicas or cluster.all):
            await asyncio.sleep(0.05)


async def founded(listed=3):
    """A cluster that has acknowledged three of tea."""
    cluster = Replicas(APP, listed, QUICK)
    await cluster.start()
    await ready(cluster)
    await cluster[1].call(Shop.add, "tea", 3)
    return cluster


async def check_whole(cluster):
    """All are ready and have the tea; the listed ones vote, and there is no other member."""
    await ready(cluster)
    await cluster.until(lambda: cluster.members().goal is None)
    assert cluster.members().voters == {one.id for one in cluster if one.is_listed}
    assert cluster.members().ids == {one.id for one in cluster}
    assert [await one.call(Shop.count, "tea") for one in cluster] == [3] * len(cluster)


async def check_waits(replica, *texts, advises_recovery=False):
    reason = replica.node.why_not_ready
    for text in texts:
        assert text in reason
    assert ("pyraft recover" in reason) == advises_recovery, reason
    assert not await replica.is_ready()
    with pytest.raises((NotServedError, RemovedError)):
        await replica.call(Shop.add, "tea")


def address(replica):
    return replica.settings.advertise


def cluster_ids(cluster):
    return {one.node.host.cluster_id for one in cluster if one.is_up}


# -- founding


@pytest.mark.slow
@pytest.mark.parametrize("late", [1, 3])
@virtual
async def test_bootstrap_waits_for_every_listed_replica_and_the_first_one_creates_the_cluster(late, caplog):
    cluster, entered = Replicas(APP, 3, QUICK), []
    cluster.wrote = lambda one, records: entered.extend(one.number for each in records if isinstance(each, Admission))
    early = [one for one in cluster if one.number != late]
    for one in early:
        await one.restart()
    await asyncio.sleep(20)
    assert entered == []
    for one in early:
        await check_waits(one, f"waits for {address(cluster[late])}", "Start those that are down")
    assert sum(f"waits for {address(cluster[late])}" in text for text in caplog.messages) == 2
    await cluster.start()
    await ready(cluster)
    assert (entered[0], sorted(entered), len(cluster_ids(cluster))) == (1, [1, 2, 3], 1)


@pytest.mark.slow
@pytest.mark.parametrize("listed", [1, 2, 5])
@virtual
async def test_a_new_cluster_has_the_newest_protocol_version_and_its_tables_work(listed):
    cluster = Replicas(APP, listed, QUICK)
    await cluster.start()
    await ready(cluster)
    assert {one.node.level for one in cluster} == {LEVELS.newest}
    assert {len(str(one.id)) for one in cluster} == {9}
    prices = Table("prices/", int)
    await cluster.client().table(prices).set("tea", 4)
    assert await cluster[listed].table(prices).get("tea") == 4


@pytest.mark.slow
@virtual
async def test_no_call_is_served_until_a_majority_of_the_listed_replicas_are_voters():
    cluster = Replicas(APP, 5, QUICK)
    await cluster.start()
    await cluster.until(lambda: cluster[1].node.host.cluster_id)
    cluster.partition([1, 2])
    await cluster.until(lambda: len(cluster.members().voters) == 2)
    await asyncio.sleep(1)
    for number in (1, 2):
        await check_waits(cluster[number], "majority of PYRAFT_FOUNDERS", "start 10.0.0.3:9021, 10.0.0.4:9021")
    client = cluster.client(seconds=2)
    for call in (client.call(Shop.add, "tea"), client.call(Shop.items)):
        with pytest.raises(NotServedError):
            await call
    cluster.partition([1, 2, 3])
    await ready(cluster, cluster.all[:3], seconds=20)
    assert await cluster[1].call(Shop.add, "tea") == 1


@pytest.mark.long
@pytest.mark.parametrize(("victim", "loses_power"), [(1, True), (2, False)])
def test_a_crash_after_any_write_of_the_bootstrap_still_yields_one_complete_cluster(victim, loses_power):
    async def crashes_at(write):
        cluster, writes, ids = Replicas(APP, 2, QUICK), count(1), set()

        def wrote(replica, records):
            ids.update(one.cluster_id for one in records if isinstance(one, Admission))
            if replica.number == victim and next(writes) == write:
                replica.kill(loses_power=loses_power)

        cluster.wrote = wrote
        await asyncio.gather(*(one.restart() for one in cluster), return_exceptions=True)
        await cluster.until(lambda: not cluster[victim].is_up or not any(one.node.why_not_ready for one in cluster))
        cluster.wrote = lambda *_: None
        has_crashed = not cluster[victim].is_up
        await cluster.start()
        await ready(cluster, seconds=20)
        await cluster[1].call(Shop.add, "tea", 3)
        await check_whole(cluster)
        assert len(ids | cluster_ids(cluster)) == 1
        assert {one.node.level for one in cluster} == {LEVELS.newest}
        return has_crashed

    assert next(write for write in count(1) if not run(crashes_at(write))) > 5


@pytest.mark.slow
@virtual
async def test_readiness_probes_during_bootstrap_do_not_give_the_state_machine_a_wrong_cluster_id():
    cluster = Replicas(APP, 3, QUICK)
    await cluster.start()

    def probe(times):
        if cluster[1].node.why_not_ready and times:
            asyncio.get_running_loop().call_soon(probe, times - 1)

    cluster.wrote = lambda one, _: one.node.host.cluster_id or probe(20)
    await ready(cluster)
    assert cluster[1].node.machine.cluster.startswith(cluster[1].node.host.cluster_id)


@pytest.mark.slow
@virtual
async def test_a_replica_advises_wiping_all_volumes_if_the_first_members_volume_is_lost_during_bootstrap():
    cluster = Replicas(APP, 3, QUICK)

    def lose_founder(replica, records):
        if replica.number != 1 and any(isinstance(one, Admission) for one in records):
            cluster[1].kill()

    cluster.wrote = lose_founder
    await cluster.start()
    await cluster.until(lambda: not cluster[1].is_up)
    cluster.wrote = lambda *_: None
    cluster[1].empty()
    await cluster.start()
    await asyncio.sleep(10)
    let_in = [one for one in cluster if one.node.host.cluster_id]
    assert cluster[1] not in let_in
    await check_waits(let_in[0], "the initial member's volume was lost", "empty all volumes")
    for one in cluster:
        one.empty()
    await cluster.start()
    await ready(cluster)


@pytest.mark.slow
@virtual
async def test_new_cluster_false_forbids_bootstrap_but_allows_replacing_a_member():
    cluster = await founded()
    for one in cluster:
        one.settings = replace(one.settings, new_cluster=False)
    volumes = [one.empty() for one in cluster]
    await cluster.start()
    await asyncio.sleep(5)
    for one in cluster:
        await check_waits(one, "PYRAFT_NEW_CLUSTER forbids", "mount their volumes")
    cluster[2].mount(volumes[1])
    cluster[3].mount(volumes[2])
    await cluster.start()
    await check_whole(cluster)


@pytest.mark.slow
@virtual
async def test_wiped_voters_bootstrap_only_after_a_surviving_learner_stops_and_the_learner_keeps_its_data():
    cluster = await founded()
    learner = cluster.scale_up()
    await cluster.start()
    await check_whole(cluster)
    for one in cluster.all[:3]:
        one.empty()
    await cluster.start()
    await asyncio.sleep(20)
    assert [one.node.host.cluster_id for one in cluster.all[:3]] == [""] * 3
    await check_waits(cluster[1], f"{address(learner)}: node {learner.id} runs there", advises_recovery=True)
    await learner.stop()
    await ready(cluster, cluster.all[:3], seconds=20)
    await cluster.start()
    await asyncio.sleep(5)
    await check_waits(learner, "refuses this volume", "Keep this one")
    assert learner.state(Shop).stock == {"tea": 3}


@pytest.mark.slow
@virtual
async def test_a_wrong_advertised_address_is_reported_and_prevents_bootstrap():
    cluster = Replicas(APP, 3, QUICK)
    cluster[3].settings = replace(cluster[3].settings, advertise=address(cluster[2]))
    await cluster.start()
    await asyncio.sleep(5)
    assert cluster_ids(cluster) == {""}
    await check_waits(cluster[1], "10.0.0.3:9021: the node there advertises 10.0.0.2:9021")


@pytest.mark.slow
@pytest.mark.parametrize("listed", [1, 3])
@virtual
async def test_two_replicas_that_advertise_the_first_listed_address_do_not_both_bootstrap(listed):
    cluster = Replicas(APP, listed, QUICK)
    twin = cluster.scale_up()
    twin.settings = replace(twin.settings, advertise=address(cluster[1]))
    for one in cluster.all[1:]:
        await one.restart()
    await asyncio.sleep(3)
    await check_waits(twin, "does not reach itself")
    await cluster.start()
    await ready(cluster, cluster.all[:listed])
    await asyncio.sleep(5)
    assert twin.node.host.cluster_id == ""
    await check_waits(twin, "another one answers there" if listed == 1 else "its log")


@pytest.mark.slow
@virtual
async def test_a_joiner_does_not_replace_a_member_that_is_connected(caplog):
    cluster = await founded()
    twin, before = cluster.scale_up(), cluster.members()
    twin.settings = replace(twin.settings, advertise=address(cluster[2]))
    await cluster.start()
    await asyncio.sleep(10)
    assert cluster.members() == before
    await check_waits(twin)
    warnings = [one.message for one in caplog.records if one.levelno == logging.WARNING]
    assert 1 <= sum("give each replica its own PYRAFT_ADVERTISE" in text for text in warnings) <= 3


# -- replacing


@pytest.mark.slow
@virtual
async def test_a_wiped_replica_is_ready_only_once_it_has_replaced_its_old_id_as_a_voter():
    cluster = await founded()
    for number in (1, 2, 3, 3, 1):
        before = cluster[number].empty()
        await cluster.start()
        await ready(cluster, seconds=5)
        members = cluster[number].node.group.members
        assert (members.voters, members.goal) == ({one.id for one in cluster}, None)
        assert before.node in members.removed
    await check_whole(cluster)


@pytest.mark.slow
@virtual
async def test_stopping_and_restarting_replicas_keeps_their_ids_and_the_membership():
    cluster = await founded()
    before = cluster.members()
    for one in cluster:
        await one.stop()
        await asyncio.sleep(10)
        await one.restart()
        await check_whole(cluster)
    assert cluster.members() == before


@pytest.mark.slow
@virtual
async def test_two_wiped_replicas_of_three_wait_until_a_quorum_of_old_volumes_returns():
    cluster = await founded()
    cluster[3].kill()
    volume = cluster[1].empty()
    cluster[2].empty()
    await asyncio.gather(cluster[1].restart(), cluster[2].restart())
    await asyncio.sleep(10)
    assert cluster_ids(cluster) == {""}
    await check_waits(cluster[1], f"waits for {address(cluster[3])}")
    await cluster.start()
    await asyncio.sleep(10)
    await check_waits(cluster[1], "its log and its /-/ready")
    away = f"node {volume.node} at {address(cluster[1])}"
    await check_waits(cluster[3], away, "Only if the volumes of a quorum are lost for good", advises_recovery=True)
    assert "`pyraft show` finds furthest ahead" in cluster[3].node.why_not_ready  # The longest log may lack a commit.
    cluster[1].mount(volume)
    await cluster.start()
    await check_whole(cluster)


@pytest.mark.slow
@pytest.mark.parametrize("cure", ["empty", "successor"])
@virtual
async def test_the_volume_of_a_replaced_member_is_refused_when_it_returns(cure):
    cluster = await founded()
    old = cluster[1].empty()
    await cluster.start()
    await check_whole(cluster)
    successor, before = cluster[1].mount(old), cluster.members()
    await cluster.start()
    await asyncio.sleep(5)
    await check_waits(cluster[1], f"refuses this volume, that of node {old.node}", "Mount the volume")
    assert await cluster.are_ready(cluster.all[1:])
    assert cluster.members() == before
    _ = cluster[1].empty() if cure == "empty" else cluster[1].mount(successor)
    await cluster.start()
    await check_whole(cluster)


@pytest.mark.slow
@pytest.mark.parametrize("snapshot_entries", [10_000, 4], ids=["by the log", "by a snapshot"])
@virtual
async def test_a_replaced_node_learns_of_its_removal_even_after_all_its_peers_were_replaced(snapshot_entries):
    """All three members of a cluster are replaced in turn, and then the first one restarts from its old volume. It must
    report that it was removed, and not advise `pyraft recover`, which would make a second cluster from outdated data.
    """
    cluster = Replicas(APP, 3, replace(QUICK, snapshot_entries=snapshot_entries, catch_up_entries=0))
    await cluster.start()
    await ready(cluster)
    await cluster[1].call(Shop.add, "tea", 3)
    volumes = []
    for replica in cluster.all:
        volumes.append(replica.empty())
        await cluster.start()
        await check_whole(cluster)
    cluster[1].mount(volumes[0])
    await cluster.start()
    await asyncio.sleep(33)  # for 30 s, members still speak to a node that they have removed
    await check_waits(cluster[1], f"refuses this volume, that of node {volumes[0].node}", "has been removed")
    cluster[1].empty()
    await cluster.start()
    await check_whole(cluster)


async def kill_once_it_is_being_added(cluster, replica):
    await replica.restart()
    await cluster.until(lambda: (goal := cluster.members().goal) and replica.id in goal.voters)
    replica.kill()
    await asyncio.sleep(2)
    assert replica.id in cluster.members().learners


@pytest.mark.slow
@virtual
async def test_a_member_stays_a_voter_if_its_volume_returns_before_its_replacement_is_promoted():
    cluster = await founded()
    old = cluster[2].empty()
    await kill_once_it_is_being_added(cluster, cluster[2])
    cluster[2].mount(old)
    await cluster.start()
    await check_whole(cluster)


@pytest.mark.slow
@virtual
async def test_a_joiner_replaced_before_it_received_a_log_is_refused_when_it_returns_with_its_old_volume():
    cluster = await founded()
    cluster[2].empty()
    cluster.wrote = lambda one, records: any(isinstance(each, Admission) for each in records) and one.kill()
    await asyncio.gather(cluster[2].restart(), return_exceptions=True)
    await cluster.until(lambda: not cluster[2].is_up)
    cluster.wrote = lambda *_: None
    await cluster.until(lambda: cluster[2].id in cluster.members().learners)
    let_in = cluster[2].empty()
    await cluster.start()
    await check_whole(cluster)
    cluster[2].mount(let_in)
    await cluster.start()
    await asyncio.sleep(33)  # for 30 s, members still speak to a node that they have removed
    await check_waits(cluster[2], "refuses this volume", "has been removed")


@pytest.mark.slow
@virtual
async def test_replicas_do_not_advise_a_forced_recovery_while_they_elect_a_new_leader():
    cluster = await founded()
    (await cluster.leader()).kill()
    for _ in range(100):
        await asyncio.sleep(0.02)
        assert not any(one.node.why_not_ready for one in cluster if one.is_up)


@pytest.mark.slow
@virtual
async def test_a_pending_member_replacement_is_cancelled_if_the_old_member_is_ready():
    cluster = await founded()
    late = cluster[1].node.group.change(add={7: address(cluster[2])}, remove=[cluster[2].id], wait=False)
    await cluster[1].run(late)
    await check_whole(cluster)


@pytest.mark.slow
@virtual
async def test_a_replacement_completes_after_the_new_replica_is_wiped_twice_as_a_learner():
    cluster = await founded()
    for _ in range(2):
        cluster[2].empty()
        await kill_once_it_is_being_added(cluster, cluster[2])
    assert await cluster.are_ready([cluster[1], cluster[3]])
    await cluster[3].restart()
    await asyncio.sleep(3)
    assert await cluster[3].is_ready()
    cluster[2].empty()
    await cluster.start()
    await check_whole(cluster)


@pytest.mark.slow
@pytest.mark.parametrize("is_to_vote", [False, True])
@virtual
async def test_a_wiped_replica_inherits_the_pending_promotion_or_demotion_of_its_old_node_id(is_to_vote):
    cluster = await founded()
    last, group = cluster.scale_up(), cluster[1].node.group
    await cluster.start()
    await ready(cluster)
    if not is_to_vote:
        await cluster[1].run(group.change(add={last.id: ""}))
    role, absent = {last.id: ""}, {7: cluster.address_of(7)}
    wish = {"add": absent | role} if is_to_vote else {"add": absent, "learners": role}
    await cluster[1].run(group.change(**wish, wait=False))
    last.empty()
    await cluster.start()
    await cluster.until(lambda: last.id in group.members.ids)
    assert (last.id in group.members.goal.voters) == is_to_vote


# -- scaling


@pytest.mark.slow
@virtual
async def test_unlisted_replicas_join_as_learners_and_can_all_leave_at_once():
    cluster = await founded()
    added = [cluster.scale_up() for _ in range(3)]
    await cluster.start()
    await check_whole(cluster)
    added[0].empty()
    await cluster.start()
    await check_whole(cluster)
    gone = [cluster.scale_down().id for _ in added]
    await asyncio.sleep(3)
    assert await cluster.are_ready(cluster.all)
    await cluster[1].run(cluster[1].node.group.change(remove=gone))
    await check_whole(cluster)


@pytest.mark.slow
@virtual
async def test_a_learner_that_was_removed_while_down_reports_its_removal_after_it_restarts():
    cluster = await founded()
    learner = cluster.scale_up()
    await cluster.start()
    await check_whole(cluster)
    id = learner.id
    await learner.stop()
    await cluster[1].run(cluster[1].node.group.change(remove=[id]))
    await learner.restart()
    await asyncio.sleep(35)  # The members accept a removed node's connections for 30 seconds.
    await check_waits(learner, "refuses this volume", "removed")


async def roll(cluster, listed):
    cluster.set_list(listed)
    for one in reversed(cluster.all):
        await one.stop()
        await one.restart()
        await ready(cluster)


@pytest.mark.slow
@pytest.mark.parametrize(("short", "long"), [(1, 3), (3, 5)])
@virtual
async def test_a_cluster_keeps_its_data_while_the_founders_list_grows_and_shrinks(short, long):
    cluster = await founded(short)
    await roll(cluster, long)
    assert await cluster.client().call(Shop.count, "tea") == 3
    added = [cluster.scale_up() for _ in range(long - short)]
    await cluster.start()
    await check_whole(cluster)
    await cluster[1].run(cluster[1].node.group.change(remove=[one.id for one in added]))
    for _ in added:
        cluster.scale_down()
    await roll(cluster, short)
    await check_whole(cluster)


@pytest.mark.slow
@virtual
async def test_replacing_a_member_logs_no_false_warning_of_a_non_member_or_wrong_address(caplog):
    cluster = await founded()
    for one in cluster:
        one.empty()
        await cluster.start()
        await check_whole(cluster)
    assert "which is not a member here" not in caplog.text
    assert not re.search(r"node (\d+) looked for node \d+ at \S+ where node \1 listens", caplog.text)


@pytest.mark.slow
@virtual
async def test_single_node_clusters_given_one_founders_list_report_the_conflict_and_do_not_serve():
    cluster = Replicas(APP, 3, QUICK)
    for one in cluster:
        one.settings = replace(one.settings, founders=[address(one)])
        await one.restart()
        await ready(cluster, [one])
        await one.call(Shop.add, "tea", one.number)
        await one.stop()
    cluster.set_list(3)
    await cluster.start()
    assert not any([await one.is_ready() for one in cluster])
    await asyncio.sleep(2)
    for one in cluster:
        await check_waits(one, "another cluster", "empty volumes", *(address(it) for it in cluster if it is not one))
    client = cluster.client(seconds=2)
    for call in (client.call(Shop.add, "tea"), client.call(Shop.items)):
        with pytest.raises(NotServedError):
            await call
    for number in (1, 2):  # in turn: the first must not join the second
        cluster[number].empty()
        await cluster.start()
        await asyncio.sleep(3)
    await check_whole(cluster)


@pytest.mark.slow
@virtual
async def test_a_single_node_cluster_stops_serving_when_another_cluster_is_at_a_listed_address():
    cluster = Replicas(APP, 3, QUICK)
    first, second = cluster[1], cluster[2]
    for one in (first, second):
        one.settings = replace(one.settings, founders=[address(one)])
        await one.restart()
        await ready(cluster, [one])
        await one.stop()
    cluster.set_list(3)
    await first.restart()
    await asyncio.sleep(3)
    await first.call(Shop.add, "tea", 3)
    await second.restart()
    await asyncio.sleep(3)
    await check_waits(first, "another cluster", address(second))
    with pytest.raises(NotServedError, match="another cluster"):
        await first.call(Shop.items)
    second.empty()
    await cluster.start()
    await check_whole(cluster)


@pytest.mark.slow
@virtual
async def test_a_wiped_replica_replaces_its_predecessor_once_its_advertised_address_is_corrected():
    cluster = await founded()
    one, right = cluster[2], cluster[2].settings
    one.settings = replace(right, advertise=right.advertise.replace("9021", "9029"))
    one.empty()
    await one.restart()
    await asyncio.sleep(5)
    await check_waits(one, ":9029: check that PYRAFT_ADVERTISE")
    one.settings = right
    await one.restart()
    await check_whole(cluster)


@pytest.mark.slow
@virtual
async def test_restarted_voters_become_ready_while_the_replacement_of_another_member_is_stalled():
    cluster = await founded()
    cluster[3].empty()
    await kill_once_it_is_being_added(cluster, cluster[3])
    for replica in cluster.all[:2]:
        replica.kill()
        await replica.restart()
        await ready(cluster, cluster.all[:2])
    assert cluster.members().goal is not None
