"""After a restore or a recovery, shardkv reuses no session id or map version that a running client may still hold."""

import asyncio

import pytest
from deployment import simulate
from test_shardkv_backup import begin_again
from test_shardkv_recovery import KEYS, Shards

from examples.shardkv.backup import save
from examples.shardkv.client import ShardClient
from examples.shardkv.routes import Routes
from pyraft.host.recovery import recover

TAG = b"{%s}" % KEYS[0]


async def check_cut(cluster, cut):
    """Let one client write and change the map, cut that off, and let a new client write beside the old one."""
    servers = [cluster.server(id) for id in cluster.nodes]
    async with Routes(servers, seconds=30) as old_routes, Routes(servers, seconds=30) as new_routes:
        await old_routes.refresh()
        old, new = ShardClient(old_routes), ShardClient(new_routes)
        await old.put(TAG + b"lost", b"1")
        for port in range(9021, 9031):  # more versions than a restored map takes by itself
            await old_routes.change(f"node 9 10.0.0.9:8301 10.0.0.9:{port}")
        lost = (await old_routes.refresh()).version
        await cut()
        assert lost < (await new_routes.refresh()).version < 2**53
        assert 9 not in (await old_routes.refresh()).nodes
        await new.put(TAG + b"one", b"1")
        await new.put(TAG + b"two", b"2")
        await old.put(TAG + b"paid", b"yes")
        assert (await new.get(TAG + b"lost"), await new.get(TAG + b"paid")) == (None, b"yes")


@pytest.mark.slow
@pytest.mark.parametrize("years", [0, -50, pytest.param(9000, marks=pytest.mark.extended)])
def test_restoring_a_backup_twice_reuses_no_session_id_or_map_version(tmp_path, monkeypatch, years):
    file = tmp_path / "store.backup"

    def read_clock():
        return int((1_800_000_000 + years * 36_000_000 + asyncio.get_running_loop().time()) * 10**9)

    async def scenario(cluster):
        cluster.meta = (1,)
        await cluster.begin(1, "1")
        await asyncio.sleep(10)
        async with Routes([cluster.server(1)], seconds=10) as routes:
            assert (await routes.refresh()).version < 20
            await save(routes, file)
        await begin_again(cluster, file, (1,))
        await asyncio.sleep(10)
        await check_cut(cluster, lambda: begin_again(cluster, file, (1,)))
        async with Routes([cluster.server(1)], seconds=30) as routes:
            version = (await routes.refresh()).version
            cluster.kill(1)
            await cluster.start(1)
            assert (await routes.refresh()).version == version

    monkeypatch.setattr("examples.shardkv.upkeep._LOOK_SECONDS", 3.0)  # Clients ask before the leader has looked.
    monkeypatch.setattr("examples.shardkv.origin.time_ns", read_clock)
    simulate(scenario, tmp_path, kind=Shards)


@pytest.mark.slow
def test_restore_after_the_clock_is_set_back_reuses_no_session_id_or_map_version(tmp_path, monkeypatch):
    """The sharded store shardkv numbers the versions of its shard map, and after a restore it takes the next number
    from the wall clock. The test makes a backup, and then sets the clock back to before the version in that backup. It
    restores the backup twice. The second restored store must reuse no map version or session id of the first.
    """

    async def scenario(cluster):
        async def back_up(name):
            await asyncio.sleep(10)
            async with Routes([cluster.server(1)], seconds=10) as routes:
                await save(routes, tmp_path / name)
            return tmp_path / name

        cluster.meta = (1,)
        await cluster.begin(1, "1")
        monkeypatch.setattr("examples.shardkv.origin.time_ns", lambda: 1_900_000_000 * 10**9)
        await begin_again(cluster, await back_up("first.backup"), (1,))
        second = await back_up("second.backup")
        loop = asyncio.get_running_loop()
        monkeypatch.setattr("examples.shardkv.origin.time_ns", lambda: int((1_800_000_000 + loop.time()) * 10**9))
        await begin_again(cluster, second, (1,))
        await asyncio.sleep(10)
        await check_cut(cluster, lambda: begin_again(cluster, second, (1,)))

    simulate(scenario, tmp_path, kind=Shards)


@pytest.mark.long
def test_recovery_from_a_lagging_follower_reuses_no_session_id_or_map_version(tmp_path):
    async def scenario(cluster):
        async def cut():
            cluster.kill(1, 2)
            recover(cluster.nodes[3].directory, ["meta", "shard-1"])
            await cluster.start(3)

        await cluster.begin(3, "1,2,3")
        await asyncio.sleep(1)
        cluster.kill(3)
        await check_cut(cluster, cut)

    simulate(scenario, tmp_path, kind=Shards)
