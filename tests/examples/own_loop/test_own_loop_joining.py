"""A new member that starts from the leader's snapshot."""

import asyncio

import pytest
from waiting import until

from examples.own_loop.startup import running_node
from pyraft.io import SqliteStorage
from pyraft.processes import free_ports


@pytest.mark.slow
def test_the_event_loop_runs_while_a_received_snapshot_is_saved(tmp_path, monkeypatch):
    monkeypatch.setattr("examples.own_loop.node.TICK_SECONDS", 0.02)
    cluster = {id: f"127.0.0.1:{port}" for id, port in enumerate(free_ports(2), 1)}
    save, snapshots = SqliteStorage.save, []

    async def join():
        loop = asyncio.get_running_loop()

        def save_after_a_turn_of_the_loop(storage, ready, **options):
            if ready.snapshot is not None:
                asyncio.run_coroutine_threadsafe(asyncio.sleep(0), loop).result(10)
                snapshots.append(ready.snapshot)
            save(storage, ready, **options)

        monkeypatch.setattr(SqliteStorage, "save", save_after_a_turn_of_the_loop)
        async with running_node(1, {1: cluster[1]}, tmp_path / "1", snapshot_entries=1, first_start=True) as leader:
            await leader.put(b"key", b"value")
            await until(lambda: leader.raft.config.storage.first_index() > 1)
            async with running_node(2, cluster, tmp_path / "2", join=True, first_start=True) as member:
                await leader.add_member(2, cluster[2])
                assert await member.get(b"key") == b"value"

    asyncio.run(join())
    assert snapshots
