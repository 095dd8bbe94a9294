"""Loading a group's state when it opens, from legacy inline snapshots, snapshot files, or another member."""

from __future__ import annotations

import asyncio
import json
import logging
import struct
import zlib
from pathlib import Path

import pytest
from host_cluster import Notebook
from real_hosts import Cluster, cluster, run
from waiting import until

from pyraft import MemoryStorage
from pyraft.disk.interface import GroupRecord, Write
from pyraft.host import GroupError, GroupOptions, Host, HostOptions
from pyraft.host.base.scope import Scope
from pyraft.host.base.sessions import Sessions
from pyraft.host.log.memory import MemoryLog
from pyraft.host.log.writer import LogWriter
from pyraft.host.membership import Members
from pyraft.host.net.asking import NoSnapshotError
from pyraft.host.replica.machine.state import ReplicaState
from pyraft.host.replica.snapshots.loading import load
from pyraft.host.runtime.repair import Opening
from pyraft.host.snapshots.inline import with_files
from pyraft.host.snapshots.store import SnapshotStore
from pyraft.net.limits import Limits
from pyraft.util.workers import Workers
from raftpb import ConfState, Entry, HardState, Snapshot, SnapshotMetadata

GROUP = 7
MEMBERS = Members(ConfState((1, 2)), {1: "a:1", 2: "b:1"}, version=17)


def inline(content: bytes, version: int = 2) -> bytes:
    """A snapshot as it was in the log until there were files."""
    text, sessions = MEMBERS.encode(), b"".join(2 * Sessions().encode())
    crc = zlib.crc32(content, zlib.crc32(sessions, zlib.crc32(text)))
    return struct.pack(">4sBIIIQI", b"host", version, crc, len(text), len(sessions), 5, 6) + text + sessions + content


def log_with(data: bytes, kept: int) -> MemoryStorage:
    """A log with a snapshot at 5, `kept` entries before it and 3 after it."""
    storage = MemoryStorage()
    storage.append([Entry(term=1, index=index, data=b"x") for index in range(1, 9)])
    storage.set_hard_state(HardState(1, 1, 8))
    storage.create_snapshot(5, MEMBERS.conf_state, data)
    if kept < 5:
        storage.compact(5 - kept)
    return storage


@pytest.mark.parametrize("kept", [0, 2, 5])
def test_a_legacy_inline_snapshot_is_loaded_and_converted_to_files(kept: int) -> None:
    store = SnapshotStore()
    for _ in range(2):  # the log keeps the old one until there is another
        notebook = Notebook()
        loaded = load(GROUP, log_with(inline(json.dumps([b"x".hex()]).encode()), kept), notebook, store)
        assert notebook.lines == [b"x"]
        state, storage = loaded.state, loaded.storage
        assert (state.index, state.members, state.sessions_made, state.replies_crc) == (5, MEMBERS, 5, 6)
        assert (storage.first_index(), storage.last_index()) == (6 - kept, 8)
        assert storage.initial_state() == (HardState(1, 1, 8), MEMBERS.conf_state)
        with store.open(GROUP, with_files(GROUP, storage.snapshot(), store)) as reader:
            assert reader.names == ["state"]


@pytest.mark.parametrize(
    ("data", "problem"),
    [(inline(b"")[:10], "cut short"), (inline(b"[]")[:-1], "checksum"), (inline(b"[]", version=1), "version 1")],
)
def test_a_damaged_legacy_inline_snapshot_is_refused(data: bytes, problem: str) -> None:
    with pytest.raises(ValueError, match=problem):
        load(GROUP, log_with(data, 0), Notebook(), SnapshotStore())


@pytest.mark.parametrize(
    ("before", "after"),
    [
        pytest.param(HardState(5, 1, 4), HardState(6, 0, 7), id="an older term"),
        pytest.param(HardState(9, 1, 4), HardState(9, 1, 7), id="a newer term, with a vote in it"),
    ],
)
def test_a_fetched_snapshot_raises_the_stored_term_but_never_lowers_it(before: HardState, after: HardState) -> None:
    """A node fetches a snapshot of term 6 from a peer. If the node stayed in term 5, it could campaign for term 6,
    which already had a leader. Members that joined during term 6 have not voted in it, and could elect the node as a
    second leader. A node in term 5 must therefore move to term 6, while a node in term 9 must keep its term and vote.
    """
    log, store = MemoryLog(cluster="c", cluster_id="id", node=1), SnapshotStore()
    entries = [Entry(term=5, index=index) for index in range(1, 5)]
    log.commit([GroupRecord(GROUP, "main", 1), Write(GROUP, entries, before)])
    snapshot = written(store, b"theirs")
    take(log, store, snapshot)
    assert (log.load(GROUP).initial_state()[0], log.load(GROUP).snapshot()) == (after, snapshot)


def test_a_fetched_snapshot_replaces_a_lost_one_at_the_same_index() -> None:
    log, store = MemoryLog(cluster="c", cluster_id="id", node=1), SnapshotStore()
    lost, theirs = written(store, b"lost"), written(store, b"theirs")
    log.commit([GroupRecord(GROUP, "main", 1), Write(GROUP, hard_state=HardState(6, 0, 7), snapshot=lost)])
    take(log, store, theirs)
    machine = Notebook()
    load(GROUP, log.load(GROUP), machine, store)
    assert machine.lines == [b"theirs"]


@pytest.mark.parametrize(
    ("metadata", "problem"),
    [
        pytest.param(SnapshotMetadata(ConfState((1, 2)), 7, 5), "contradicts the log here", id="another history"),
        pytest.param(SnapshotMetadata(ConfState((1, 2)), 9, 5), "contradicts the log here", id="terms that fall"),
        pytest.param(SnapshotMetadata(ConfState((1, 2)), 9, 2**61), "impossible term", id="no term for elections"),
        pytest.param(SnapshotMetadata(ConfState((1, 2), (2,)), 9, 6), "2 is in learners and in voters", id="members"),
    ],
)
def test_a_fetched_snapshot_with_invalid_or_conflicting_metadata_is_refused(
    metadata: SnapshotMetadata, problem: str
) -> None:
    log, store = MemoryLog(cluster="c", cluster_id="id", node=1), SnapshotStore()
    lost = written(store, b"lost")
    log.commit([GroupRecord(GROUP, "main", 1), Write(GROUP, hard_state=HardState(6, 0, 7), snapshot=lost)])
    with pytest.raises(NoSnapshotError, match=problem):
        take(log, store, Snapshot(written(store, b"theirs").data, metadata))
    assert log.load(GROUP).snapshot() == lost


def written(store: SnapshotStore, line: bytes) -> Snapshot:
    """A snapshot at 7, of term 6."""
    machine = Notebook()
    machine.lines = [line]
    state = ReplicaState(machine)
    state.index = 7
    return state.capture(6).write(store, GROUP)


def take(log: MemoryLog, store: SnapshotStore, snapshot: Snapshot) -> None:
    """Go on from `snapshot`, as a node whose own state is lost."""

    async def scenario() -> None:
        writer, workers = LogWriter(log), Workers()
        opening = Opening(GROUP, "main", Notebook(), store, writer, Scope(workers, print))
        await opening._take(log.load(GROUP), snapshot)
        workers.close()

    asyncio.run(scenario())


def spoil(nodes: Cluster, id: int) -> None:
    """Change a byte in each snapshot of a node."""
    paths = list((nodes.directory / str(id) / "snapshots").glob("*/*/machine/state"))
    assert paths
    for path in paths:
        data = path.read_bytes()
        path.write_bytes(b"?" + data[1:])


@pytest.mark.slow
def test_a_node_with_a_damaged_snapshot_fetches_one_from_another_member(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path, "main") as nodes:
            for number in range(60):
                await nodes.group(1).propose(b"%d" % number)
            await nodes.group(2).read()
            await nodes.group(2).snapshot()
            await nodes.stop(2)
            await nodes.group(1).propose(b"meanwhile")
            spoil(nodes, 2)
            await nodes.start(2, "main")
            assert await nodes.group(2).propose(b"after") == b"62"
            await nodes.stop(2)
            await nodes.start(2, "main")  # and has one of its own again
            assert await nodes.group(2).propose(b"last") == b"63"
            assert not nodes.group(2).status().differing

    with caplog.at_level(logging.INFO):
        run(scenario())
    assert caplog.text.count("its state is lost on this node; asking another member for it") == 1
    assert "group main: a snapshot from node" in caplog.text
    assert "could not be established" not in caplog.text, "the member that has sent it has no reason to complain"


@pytest.mark.slow
def test_closing_the_host_aborts_an_open_group_call_that_waits_for_a_snapshot(tmp_path: Path) -> None:
    async def scenario() -> None:
        asked = asyncio.Event()
        async with cluster(tmp_path, "main") as nodes:
            await nodes.group(1).propose(b"x")
            await nodes.group(1).snapshot()
            await nodes.stop(1)
            spoil(nodes, 1)

            async def be_asked(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
                asked.set()  # and never answer
                await reader.read()
                writer.close()

            await asyncio.gather(nodes.stop(2), nodes.stop(3))
            async with await asyncio.start_server(be_asked, "127.0.0.1", int(nodes.addresses[2].split(":")[1])):
                await nodes.start(1, limits=Limits(handshake_seconds=600.0))
                opening = asyncio.create_task(nodes.open_group(1))
                await asked.wait()
                await nodes.stop(1)
                with pytest.raises(GroupError, match="shutting down"):
                    await opening

    run(scenario())


@pytest.mark.slow
def test_lagging_follower_catches_up_although_the_leaders_stored_snapshot_is_damaged(tmp_path: Path) -> None:
    seldom = GroupOptions(request_seconds=5.0, catch_up_entries=10, slow_follower_bytes=0)

    async def scenario() -> None:
        async with cluster(tmp_path) as nodes:
            for id in nodes.founders:
                await nodes.open_group(id, options=seldom)
            leader = await nodes.leader()
            follower = leader % 3 + 1
            await nodes.stop(follower)
            for number in range(60):
                await nodes.group(leader).propose(b"%d" % number)
            await nodes.group(leader).snapshot()
            spoil(nodes, leader)
            await nodes.start(follower)
            await nodes.open_group(follower, options=seldom)
            assert await nodes.group(follower).propose(b"x") == b"61"

    run(scenario())


@pytest.mark.slow
def test_a_single_node_with_a_damaged_snapshot_fails_to_open_and_advises_a_restore(tmp_path: Path) -> None:
    async def scenario() -> None:
        options = HostOptions(
            cluster="c", node=1, founders={1: "127.0.0.1:1"}, listen="127.0.0.1:0", data_dir=tmp_path / "1"
        )
        async with await Host.open(options) as host:
            group = await host.open_group("main", Notebook())
            await group.propose(b"x")
            await group.snapshot()
        nodes = Cluster(tmp_path, 1)
        spoil(nodes, 1)
        async with await Host.open(options) as host:
            with pytest.raises(GroupError, match="restore it from a backup"):
                await host.open_group("main", Notebook())

    run(scenario())


@pytest.mark.slow
def test_group_keeps_serving_after_a_failed_snapshot_write(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path, "main", size=1) as nodes:
            place = tmp_path / "1" / "snapshots"
            place.write_text("in the way")
            for number in range(120):
                await nodes.group(1).propose(b"%d" % number)
            await until(lambda: "no snapshot was made" in caplog.text)
            place.unlink()
            await nodes.group(1).propose(b"x")
            assert await nodes.group(1).snapshot() > 120

    run(scenario())


@pytest.mark.slow
def test_a_running_backup_completes_while_the_group_closes(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path, "main", size=1) as nodes:
            await nodes.group(1).propose(b"x")
            pieces = nodes.group(1).backup()
            assert await anext(pieces)
            closing = asyncio.create_task(nodes.hosts[1].close_group("main"))
            assert b"".join([piece async for piece in pieces])
            await closing

    run(scenario())


def test_loading_a_snapshot_with_an_empty_file_reference_raises_value_error() -> None:
    storage = MemoryStorage()
    storage.apply_snapshot(Snapshot(b"", SnapshotMetadata(MEMBERS.conf_state, 5, 1)))
    with pytest.raises(ValueError, match="expected a reference"):
        load(GROUP, storage, Notebook(), SnapshotStore())
