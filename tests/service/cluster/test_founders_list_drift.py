"""Clusters whose members no longer match the addresses in `PYRAFT_FOUNDERS`, in virtual time."""

import asyncio
from dataclasses import replace
from random import Random

import pytest
from shops import Shop
from test_replica_lifecycle import APP, QUICK, address, check_waits, check_whole, founded, ready, roll, virtual

from pyraft.service import AsyncClient, NotServedError
from tests.simulators.deployment.cluster import Replicas

pytestmark = pytest.mark.slow


# -- replicas that are no members


@virtual
async def test_the_last_voter_keeps_serving_while_removed_replicas_still_run():
    cluster = await founded()
    voter, *removed = cluster.all
    await voter.run(voter.node.group.change(remove=[one.id for one in removed]))
    await asyncio.sleep(34)  # for 30 s, members still speak to a node that they have removed
    assert await voter.call(Shop.count, "tea") == 3
    assert [await one.is_ready() for one in cluster] == [True, False, False]
    removed[0].empty()
    await cluster.start()
    await ready(cluster, cluster.all[:2])


@virtual
async def test_a_sole_voter_keeps_serving_when_an_empty_replica_starts_with_a_different_cluster_name():
    cluster = await founded(1)
    await roll(cluster, 3)
    cluster._template = replace(cluster._template, cluster="misspelled")
    stranger = cluster.scale_up()
    await cluster.start()
    await asyncio.sleep(3)
    assert await cluster[1].call(Shop.count, "tea") == 3
    await check_waits(stranger, "correct the name of the cluster")


@virtual
async def test_surviving_learners_keep_wiped_voters_from_bootstrapping_a_new_cluster():
    cluster = await founded()
    cluster.scale_up()
    cluster.scale_up()
    await cluster.start()
    await check_whole(cluster)
    listed = cluster.all[:3]
    for one in cluster:
        await one.stop()
    for one in listed:
        one.empty()
    await cluster.start()
    await asyncio.sleep(8)
    assert [one.cluster_id for one in listed] == [""] * 3


@virtual
async def test_surviving_learners_keep_a_replica_at_a_newly_listed_address_from_bootstrapping():
    """A cluster has one voter and two learners, and the voter dies. An empty replica starts at an address that no
    member ever had. It and both learners are restarted with only that address in `founders`, the setting that lists who
    may bootstrap a cluster. The learners know the address from nowhere else. They must contact the empty replica, so
    that it does not bootstrap a second cluster.
    """
    cluster = await founded(1)
    learners = [cluster.scale_up(), cluster.scale_up()]
    await cluster.start()
    await check_whole(cluster)
    cluster[1].kill()
    empty = cluster.scale_up()
    for one in (*learners, empty):
        one.settings = replace(one.settings, founders=[address(empty)])
        await one.restart()
    for _ in range(5):  # The rarer calls that look for moved members may hit one start by chance.
        await empty.restart()
        await asyncio.sleep(2)
        assert empty.cluster_id == ""
    await check_waits(empty, *(f"node {one.id} runs there" for one in learners), advises_recovery=True)


# -- volumes that move


@pytest.mark.parametrize("listed", [3, 5])
@virtual
async def test_all_replicas_become_ready_after_one_moves_to_a_lost_members_address_and_an_empty_one_joins(listed):
    cluster = await founded()
    await roll(cluster, listed)
    cluster[3].mount(cluster[2].empty())
    await cluster[3].restart()
    await ready(cluster, [cluster[1], cluster[3]])
    await cluster.start()
    await ready(cluster)
    assert cluster[2].node.group.members.ids == {one.id for one in cluster}
    await check_whole(cluster)


@virtual
async def test_the_cluster_can_shrink_after_a_volume_moves_to_a_lost_members_address():
    cluster = await founded()
    cluster[2].mount(cluster.scale_down().volume)
    await cluster.start()
    await ready(cluster)
    await roll(cluster, 2)
    await check_whole(cluster)


@virtual
async def test_swapping_two_volumes_changes_no_members_even_if_one_starts_late():
    cluster = await founded()
    before = cluster.members()
    cluster[2].mount(cluster[3].mount(cluster[2].empty()))
    await cluster[3].restart()
    await ready(cluster, [cluster[1], cluster[3]])
    await asyncio.sleep(5)
    await cluster.start()
    await check_whole(cluster)
    assert cluster.members() == before


@virtual
async def test_a_learner_that_advertises_a_voters_address_causes_no_membership_change():
    cluster = await founded()
    learner = cluster.scale_up()
    await cluster.start()
    await check_whole(cluster)
    before = cluster.members()
    learner.settings = replace(learner.settings, advertise=address(cluster[2]))
    await learner.restart()
    await asyncio.sleep(8)
    assert cluster.members() == before


# -- lists that differ


async def beside_one_voter():
    """A cluster, and two further replicas with a list of their own that also names its third voter."""
    cluster = await founded()
    others = [cluster.scale_up(), cluster.scale_up()]
    for one in others:
        one.settings = replace(one.settings, founders=[address(listed) for listed in cluster.all[2:]])
    await cluster.start()
    await asyncio.sleep(5)
    return cluster, others


@virtual
async def test_replicas_whose_founders_list_omits_most_voters_neither_vote_nor_serve():
    cluster, others = await beside_one_voter()
    assert cluster.members().voters == {one.id for one in cluster.all[:3]}
    for one in others:
        await check_waits(one, f"{address(cluster[1])}, {address(cluster[2])} are not in its PYRAFT_FOUNDERS")
    assert await cluster[1].call(Shop.count, "tea") == 3


@pytest.mark.parametrize("forward", [False, True])
@virtual
async def test_a_replica_with_another_clusters_list_directs_no_client_there_until_a_voter_has_that_list(forward):
    cluster, (stranger, _) = await beside_one_voter()
    only_its_own, random = [stranger.settings.client_listen], Random(1).random
    async with AsyncClient(Shop, only_its_own, seconds=5, random=random, forward=forward) as client:
        for _ in range(2):
            with pytest.raises(NotServedError):
                await client.call(Shop.add, "tea")
            await stranger.restart()
        assert await cluster[1].call(Shop.count, "tea") == 3
        cluster[3].settings = replace(cluster[3].settings, founders=stranger.settings.founders)
        await cluster[3].restart()
        await check_whole(cluster)
        assert await client.call(Shop.count, "tea") == 3


@virtual
async def test_a_founders_list_that_omits_most_voters_takes_effect_once_a_voter_restarts_with_that_list():
    cluster, others = await beside_one_voter()
    cluster[3].settings = replace(cluster[3].settings, founders=others[0].settings.founders)
    await cluster[3].restart()
    await check_whole(cluster)


@pytest.mark.parametrize(("short", "long"), [(1, 3), (3, 5)])
@virtual
async def test_new_replicas_with_a_longer_founders_list_become_voters_before_the_old_ones_restart(short, long):
    cluster = await founded(short)
    cluster.set_list(long)
    for _ in range(long - short):
        cluster.scale_up()
    await cluster.start()
    await check_whole(cluster)


@virtual
async def test_a_single_node_cluster_accepts_no_write_while_it_probes_the_founders_for_another_cluster():
    cluster = Replicas(APP, 3, QUICK)
    first, second = cluster[1], cluster[2]
    for one in (first, second):
        one.settings = replace(one.settings, founders=[address(one)])
        await one.restart()
        await ready(cluster, [one])
    cluster.set_list(3)
    cluster.partition([1, 2])  # The third replica is silent, so asking takes long.
    await cluster[3].restart()
    await first.restart()
    with pytest.raises(NotServedError):
        await first.call(Shop.add, "tea")
    await cluster.until(lambda: "another cluster answers" in first.node.why_not_ready)
    assert first.state(Shop).stock == {}


@virtual
async def test_a_sole_voter_leads_without_an_election_timeout_after_a_restart():
    cluster = Replicas(APP, 1, replace(QUICK, election_ticks=50))
    await cluster.start()
    await ready(cluster, seconds=20)
    await cluster[1].restart()
    await ready(cluster, seconds=1)
