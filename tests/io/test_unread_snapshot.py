"""A node on a SqliteStorage returns no Ready until the application has read the stored snapshot."""

import asyncio

import pytest

from pyraft import Config, MisuseError, RawNode, Ready, aio
from pyraft.io import SqliteStorage, Transport
from raftpb import ConfState, Entry, HardState, Snapshot, SnapshotMetadata
from rafttest.record import RecordingNode

MEMBERS = ConfState([1])


def reopened(folder, data=b"state"):
    """Entry 2 is committed, and follows a snapshot that could be one of the initial members."""
    with SqliteStorage(folder / "log", create=True) as log:
        log.save(Ready(snapshot=Snapshot(data, SnapshotMetadata(MEMBERS, 1, 1))))
        log.save(Ready(entries=[Entry(term=2, index=2, data=b"later")], hard_state=HardState(2, 1, 2)))
    return SqliteStorage(folder / "log")


def later(ready):
    return [entry.data for entry in ready.committed_entries] == [b"later"]


@pytest.mark.parametrize("is_recorded", [False, True])
def test_only_the_applications_own_read_of_the_snapshot_lets_the_node_go_on(tmp_path, is_recorded):
    async def main(log):
        config = Config(id=1, storage=log)
        node = RecordingNode(config, tmp_path / "recording") if is_recorded else RawNode(config)
        async with Transport(node, group="g", listen="127.0.0.1:0"):
            log.snapshot_metadata()
            log.needs_snapshot(node)
            log.make_snapshot(node, b"")
            for _ in range(2):
                with pytest.raises(MisuseError, match=r"storage\.snapshot\(\)"):
                    node.ready()
            assert log.snapshot().data == b"state"
            assert later(node.ready())
        if is_recorded:
            node.close()

    with reopened(tmp_path) as log:
        asyncio.run(main(log))


def test_aio_node_refuses_too(tmp_path):
    async def main(log):
        with pytest.raises(MisuseError, match=r"storage\.snapshot\(\)"):
            await aio.restart_node(Config(id=1, storage=log)).ready()

    with reopened(tmp_path) as log:
        asyncio.run(main(log))


def test_snapshot_without_data_need_not_be_read(tmp_path):
    with reopened(tmp_path, b"") as log:
        assert later(RawNode(Config(id=1, storage=log)).ready())


@pytest.mark.parametrize(
    "replace",
    [
        lambda log: log.keep_snapshot(2, MEMBERS, b"own"),
        lambda log: log.save(Ready(snapshot=Snapshot(b"own", SnapshotMetadata(MEMBERS, 2, 2)))),
    ],
    ids=["keep_snapshot", "save"],
)
def test_snapshot_that_the_application_has_just_stored_need_not_be_read(tmp_path, replace):
    with reopened(tmp_path) as log:
        replace(log)
        node = RawNode(Config(id=1, storage=log))
        node.campaign()
        assert node.ready().soft_state is not None
