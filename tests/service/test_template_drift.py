"""Replicas with one template whose members and list drift apart, under virtual time."""

import asyncio
from dataclasses import replace

import pytest
from shops import Shop
from test_template import address, check_waits, check_whole, founded, ready, roll, virtual

pytestmark = pytest.mark.slow


# -- replicas that are no members


@virtual
async def test_removed_replicas_that_still_run_do_not_stop_the_last_voter():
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
async def test_an_empty_replica_with_another_cluster_name_does_not_stop_the_only_voter():
    cluster = await founded(1)
    await roll(cluster, 3)
    cluster._template = replace(cluster._template, cluster="misspelled")
    stranger = cluster.scale_up()
    await cluster.start()
    await asyncio.sleep(3)
    assert await cluster[1].call(Shop.count, "tea") == 3
    await check_waits(stranger, "correct the name of the cluster")


# -- volumes that move


@pytest.mark.parametrize("listed", [3, 5])
@virtual
async def test_a_volume_moves_to_the_address_of_a_lost_one_and_an_empty_one_follows(listed):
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
async def test_a_volume_moves_to_the_address_of_a_lost_one_and_its_own_leaves_the_list():
    cluster = await founded()
    cluster[2].mount(cluster.scale_down().volume)
    await cluster.start()
    await ready(cluster)
    await roll(cluster, 2)
    await check_whole(cluster)


@virtual
async def test_two_volumes_are_swapped_and_one_starts_late():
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
async def test_a_learner_that_advertises_the_address_of_a_voter_removes_nobody_and_is_not_removed():
    cluster = await founded()
    learner = cluster.scale_up()
    await cluster.start()
    await check_whole(cluster)
    before = cluster.members()
    learner.settings = replace(learner.settings, advertise=address(cluster[2]))
    await learner.restart()
    await asyncio.sleep(8)
    assert cluster.members() == before
