"""A file system that does not report its size is not treated as full."""

import asyncio
import errno
import os
from contextlib import closing

import pytest
from host_cluster import Notebook

from pyraft import Ready
from pyraft.disk.files import DiskFiles
from pyraft.host import Host, HostOptions, Request, SqliteStateMachine
from pyraft.host.support import disk_space
from pyraft.io import SqliteStorage
from pyraft.io.snapshot_files import INLINE_BYTES
from raftpb import ConfState, Entry, EntryType, HardState


def reporting(block_size, blocks):
    """Return a `statvfs` that finds no free block."""
    return lambda _: os.statvfs_result((block_size, block_size, blocks, 0, 0, 0, 0, 0, 0, 255))


def unsupported(_):
    raise OSError(errno.ENOSYS, "not implemented")


@pytest.fixture(params=[reporting(512, 0), reporting(0, 100), unsupported], ids=["no blocks", "no size", "no answer"])
def silent_disk(request, monkeypatch):
    monkeypatch.setattr(os, "statvfs", request.param)


@pytest.mark.usefixtures("silent_disk")
def test_host_makes_snapshots_and_reports_no_low_space_if_free_space_is_unknown(tmp_path):
    async def scenario():
        options = HostOptions(cluster="c", node=1, founders={1: "127.0.0.1:0"}, data_dir=tmp_path, tick_seconds=0.01)
        async with await Host.open(options) as host:
            group = await host.open_group("main", Notebook())
            await group.propose(b"x")
            assert await group.snapshot()
            assert disk_space(host) is None

    asyncio.run(scenario())


@pytest.mark.usefixtures("silent_disk")
def test_sqlite_storage_keeps_a_large_snapshot_if_free_space_is_unknown(tmp_path):
    data = bytes(INLINE_BYTES + 1)
    with SqliteStorage(tmp_path / "log", create=True) as storage:
        storage.save(Ready(entries=[Entry(EntryType.EntryNormal, 1, 1, b"")], hard_state=HardState(1, 0, 1)))
        storage.keep_snapshot(1, ConfState((1,)), data)
        assert storage.snapshot().data == data


@pytest.mark.usefixtures("silent_disk")
def test_sqlite_state_shrinks_at_its_usual_pace_if_free_space_is_unknown(tmp_path):
    class Statements(SqliteStateMachine):
        def apply_request(self, connection, request):
            connection.execute(request.data.decode())
            return b""

    with closing(Statements(tmp_path)) as machine:
        machine.apply([Request(1, 1, b"CREATE TABLE t AS SELECT zeroblob(3000000)"), Request(2, 1, b"DELETE FROM t")])
        machine.save(b"2")
        assert not all(machine.reclaim_space() for _ in range(5))
        assert machine.database_path().stat().st_size < 1 << 20


def test_disk_of_known_size_without_free_blocks_reports_zero_free_bytes(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "statvfs", reporting(512, 100))
    assert DiskFiles(tmp_path).free() == 0
