"""Replicas with one template whose members and list drift apart, under virtual time."""

import asyncio
from dataclasses import replace

import pytest
from shops import Shop
from test_template import check_waits, founded, ready, roll, virtual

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
