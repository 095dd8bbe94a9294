"""A shardkv node exits beside a store that was restored without it, but not after a recovery of its own."""

import asyncio

import pytest
from deployment import simulate
from manual import succeed
from test_shardkv_backup import begin_again
from test_shardkv_recovery import Shards

from examples.shardkv.backup import save
from examples.shardkv.routes import Routes

pytestmark = pytest.mark.long


async def restore_without_node_2(cluster, file):
    """Restore a store of two nodes on node 1 alone, and return the old node 2."""
    cluster.meta = (1,)
    await cluster.begin(2, "2")
    async with Routes([cluster.server(1)]) as routes:
        await save(routes, file)
    cluster.kill(2)
    old = cluster.nodes.pop(2)
    await begin_again(cluster, file, (1,))
    return old


def test_old_node_exits_at_every_start_also_after_the_restored_meta_group_has_grown(tmp_path):
    async def scenario(cluster):
        old = cluster.nodes[2] = await restore_without_node_2(cluster, tmp_path / "backup")
        await cluster.start(cluster.add_node([]))
        await asyncio.sleep(3)
        await cluster.ctl("members", "meta", "1,3")
        await cluster.ctl("wait")
        for _ in range(2):  # A saved map would make the second start take the store for its own.
            await cluster.start(2)
            await asyncio.sleep(5)
            assert "belongs to another store" in str(old.host.failure.result())
            await cluster.call(2, old.host.close())
            old.host = None
            old.vm.kill()
            old.machines.pop("states").close()
        assert await cluster.count() == {2}

    simulate(scenario, tmp_path, kind=Shards)


def test_node_of_a_restored_store_keeps_serving_after_its_own_recovery_into_a_new_cluster(tmp_path):
    async def scenario(cluster):
        cluster.nodes[2] = await restore_without_node_2(cluster, tmp_path / "backup")
        await cluster.start(cluster.add_node([]))
        await asyncio.sleep(3)
        await cluster.ctl("members", "1", "3")
        await cluster.ctl("wait")
        await asyncio.sleep(3)
        cluster.kill(3)
        succeed(["pyraft", "recover", str(cluster.nodes[3].directory), "--yes"])
        await cluster.start(3)
        await asyncio.sleep(5)
        assert await cluster.count() == {2}

    simulate(scenario, tmp_path, kind=Shards)
