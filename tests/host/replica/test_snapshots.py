"""Local snapshots: when one is due, log compaction, races with the leader's snapshot, and slow followers."""

from __future__ import annotations

import asyncio
import threading
from typing import Any, cast

import pytest
from host_cluster import Notebook, life_of
from hypothesis import given
from hypothesis import strategies as st
from virtual_cluster import Cluster, simulate
from virtual_time import run

from pyraft import MemoryStorage, ProgressState
from pyraft.disk.interface import Write
from pyraft.host.base.lifecycle import Lifecycle
from pyraft.host.base.requests import Batch, Item, Registration
from pyraft.host.base.sessions import Refusal, Sessions
from pyraft.host.errors import LogError
from pyraft.host.log.tail import Memory, TailStorage
from pyraft.host.membership import Members
from pyraft.host.options import GroupOptions
from pyraft.host.replica.machine.access import Mode
from pyraft.host.replica.machine.machine_owner import MachineOwner
from pyraft.host.replica.machine.state import ReplicaState
from pyraft.host.replica.snapshots.begun import KEPT_TICKS, BegunSnapshots
from pyraft.host.replica.snapshots.making import Snapshots
from pyraft.host.snapshots.manifest import BLOCK_BYTES, Reference
from pyraft.host.snapshots.saved import SavedState, decode_saved, encode_host, encode_saved
from pyraft.host.snapshots.store import SnapshotStore, SnapshotWriter
from pyraft.util.workers import Workers
from raftpb import ConfState, Entry, HardState, Message, MessageType, Snapshot, SnapshotMetadata

GROUP = 7
CONF_STATE = ConfState((1, 2), (3,))
MEMBERS = Members(CONF_STATE, {1: "a:1", 2: "b:1"}, removed=frozenset({9}), version=17)
HOST = encode_host(3, 4, Sessions(), Sessions())


def sessions_with(replies: list[tuple[int, int]]) -> Sessions:
    sessions = Sessions()
    for number, reply in replies:
        if sessions.find(number) is None:
            sessions.register(number, 99)
        session = sessions.use(number)
        assert session is not None
        session.outcomes[reply] = b"reply" if reply % 3 else Refusal.TERM_CHANGED
    return sessions


NUMBERS = st.lists(st.tuples(st.integers(1, 3), st.integers(0, 9)))


@given(NUMBERS, NUMBERS, st.integers(0, 2**64 - 1))
def test_saved_index_members_and_sessions_round_trip(
    processes: list[tuple[int, int]], clients: list[tuple[int, int]], made: int
) -> None:
    tables = sessions_with(processes), sessions_with(clients)
    state = decode_saved(encode_saved(5, MEMBERS, encode_host(made, 6, *tables)))
    assert (state.index, state.members, state.sessions_made, state.replies_crc) == (5, MEMBERS, made, 6)
    assert (state.processes.encode(), state.clients.encode()) == tuple(table.encode() for table in tables)


@pytest.mark.parametrize(
    ("data", "problem"),
    [
        pytest.param(b"", "something else", id="nothing"),
        pytest.param(encode_saved(5, MEMBERS, HOST)[:-1], "checksum", id="cut short"),
        pytest.param(b"held\x09" + encode_saved(5, MEMBERS, HOST)[5:], "version 9", id="another version"),
        pytest.param(encode_saved(5, MEMBERS, HOST[:-1]), "cut short", id="sessions cut short"),
        pytest.param(encode_saved(5, MEMBERS, b""), "cut short", id="no sessions"),
        pytest.param(encode_saved(5, MEMBERS, HOST + b"x"), "longer", id="more than sessions"),
    ],
)
def test_malformed_saved_state_raises_value_error(data: bytes, problem: str) -> None:
    with pytest.raises(ValueError, match=problem):
        decode_saved(data)


def restored(store: SnapshotStore, snapshot: Snapshot) -> tuple[SavedState, list[bytes]]:
    """The state of a new member, from a snapshot."""
    notebook = Notebook()
    with store.open(GROUP, snapshot) as reader:
        return ReplicaState(notebook).restore(reader), notebook.lines


def test_a_snapshot_holds_the_state_at_the_time_of_its_capture() -> None:
    state = ReplicaState(Notebook())
    store = SnapshotStore()
    captured = state.capture(1)
    state.apply_requests([Entry(index=1, data=Registration(1, 1, 9).encode())])
    state.apply_requests([Entry(index=2, data=Batch(1, 0, [Item(1, b"x")]).encode())])
    before, lines_before = restored(store, captured.write(store, GROUP))
    after, lines_after = restored(store, state.capture(1).write(store, GROUP))
    assert (before.index, before.sessions_made, len(before.processes), lines_before) == (0, 0, 0, [])
    assert (after.index, after.sessions_made, len(after.processes), lines_after) == (2, 1, 1, [b"x"])


class FakeDisk:
    """The log of a group whose snapshots are tested alone. Takes its time, or fails."""

    def __init__(self) -> None:
        self.stored = MemoryStorage()
        self.snapshots = SnapshotStore()
        self.writes: list[Write] = []
        self.is_broken = False

    async def write(self, record: Write) -> None:
        await asyncio.sleep(0.001)
        if self.is_broken:
            raise LogError("disk", "it is broken")
        self.writes.append(record)
        self._store(record)

    def _store(self, write: Write) -> None:
        if write.snapshot is not None:
            metadata = write.snapshot.metadata
            self.stored.create_snapshot(metadata.index, metadata.conf_state, write.snapshot.data)
        if write.compact_to > 0:
            self.stored.compact(write.compact_to)


def log_of(count: int, size: int = 10) -> MemoryStorage:
    storage = MemoryStorage()
    storage.append([Entry(term=1, index=index, data=b"x" * size) for index in range(1, count + 1)])
    return storage


def stored_copy(disk: FakeDisk, count: int) -> MemoryStorage:
    """A log that is on the disk as well."""
    disk.stored = log_of(count)
    return log_of(count)


def snapshots_of(
    state: ReplicaState,
    storage: MemoryStorage,
    disk: FakeDisk,
    life: Lifecycle,
    options: GroupOptions | None = None,
    needed: int = 99,
) -> Snapshots:
    saving = MachineOwner(state, life.scope, pause=lambda: None, resume=lambda: None)
    snapshots = Snapshots(GROUP, saving, storage, disk, disk.snapshots, life, options or GroupOptions(), lambda: needed)
    life.on_closed(snapshots.close)
    return snapshots


def begin_install(snapshots: Snapshots) -> None:
    snapshots._owner.access.request(Mode.INSTALLING, None)


def end_install(snapshots: Snapshots) -> None:
    snapshots._owner.access.finish()
    snapshots.note_installed()


async def close(life: Lifecycle) -> None:
    life.close("closed")
    await life.wait_closed()


class Made:
    """The snapshots of a group that has applied ten entries of its log."""

    def __init__(self, storage: MemoryStorage, disk: FakeDisk, options: GroupOptions, needed: int = 99) -> None:
        self.storage = storage
        self.disk = disk
        self.state = ReplicaState(Notebook())
        self.state.index, self.state.members = 10, MEMBERS
        self.life = life_of()
        self.snapshots = snapshots_of(self.state, storage, disk, self.life, options, needed)
        self.ended: list[None] = []

    def begin(self) -> None:
        self.snapshots.begin(lambda: self.ended.append(None))


@pytest.mark.parametrize(
    ("options", "needed", "first"),
    [
        pytest.param(GroupOptions(catch_up_entries=0), 99, 11, id="nothing is kept"),
        pytest.param(GroupOptions(catch_up_entries=3), 99, 8, id="so many entries are kept"),
        pytest.param(GroupOptions(catch_up_entries=100), 99, 2, id="all but the first entry are kept"),
        pytest.param(GroupOptions(catch_up_entries=100, catch_up_bytes=35), 99, 9, id="so many bytes are kept"),
        pytest.param(GroupOptions(catch_up_entries=3), 5, 5, id="a follower needs more"),
        pytest.param(GroupOptions(catch_up_entries=0, slow_follower_bytes=50), 5, 8, id="it gets so many bytes"),
    ],
)
def test_compaction_keeps_entries_for_lagging_followers_up_to_the_configured_count_and_byte_limits(
    options: GroupOptions, needed: int, first: int
) -> None:
    async def scenario() -> None:
        disk = FakeDisk()
        made = Made(stored_copy(disk, 20), disk, options, needed)
        made.begin()
        assert not made.snapshots.is_due()
        await asyncio.sleep(1)
        made.snapshots.end()
        assert len(made.ended) == 1
        for log in (made.storage, disk.stored):
            assert log.snapshot().metadata == SnapshotMetadata(CONF_STATE, 10, 1)
            assert restored(disk.snapshots, log.snapshot())[0].members == MEMBERS
            assert (log.first_index(), log.last_index()) == (first, 20)

    run(scenario())


class Watched:
    """A log that knows how many entries were read without a pause for others."""

    def __init__(self, log: MemoryStorage) -> None:
        self.reads: list[int] = []
        self._log = log
        self._at_once: list[int] = []

    def __getattr__(self, name: str) -> Any:
        return getattr(self._log, name)

    def entries(self, lo: int, hi: int, max_size: int) -> list[Entry]:
        self._at_once.append(hi - lo)
        self.reads.append(sum(self._at_once))
        asyncio.get_running_loop().call_soon(self._at_once.clear)
        return self._log.entries(lo, hi, max_size)


def test_scanning_a_long_log_for_compaction_yields_to_the_event_loop() -> None:
    """A leader takes a snapshot while a slow follower still needs 10,000 older entries. The leader reads those entries
    to decide how many of them to keep. One large read would block the event loop, so it must read at most 2,048 entries
    at a time.
    """

    async def scenario() -> None:
        disk = FakeDisk()
        log = Watched(stored_copy(disk, 10_000))
        made = Made(cast(MemoryStorage, log), disk, GroupOptions(catch_up_entries=0), needed=1)
        made.state.index = 10_000
        made.begin()
        await asyncio.sleep(1)
        assert made.ended
        assert sum(log.reads) >= 10_000
        assert max(log.reads) <= 2048

    run(scenario())


class WatchedDisk(FakeDisk):
    """Notes up to where the core's snapshot goes when a write is done, and how far that compacts the log."""

    def __init__(self, count: int) -> None:
        super().__init__()
        self.core = stored_copy(self, count)
        self.seen: list[tuple[int, int]] = []

    def _store(self, write: Write) -> None:
        self.seen.append((self.core.snapshot().metadata.index, write.compact_to))
        super()._store(write)


def test_log_on_disk_is_compacted_only_once_a_snapshot_can_be_sent_in_place_of_the_deleted_entries() -> None:
    """A node takes a snapshot, and then deletes the covered entries from its disk. A lagging follower may need those
    entries at any moment. The snapshot must therefore be available for sending before they are deleted.
    """

    async def scenario() -> None:
        disk = WatchedDisk(20)
        Made(disk.core, disk, GroupOptions(catch_up_entries=0)).begin()
        await asyncio.sleep(1)
        assert disk.seen == [(10, 10)]

    run(scenario())


def test_local_snapshot_is_dropped_when_the_leaders_has_replaced_the_log_on_disk_but_not_yet_in_memory():
    async def scenario():
        disk = FakeDisk()
        stored_copy(disk, 20)
        terms = [(1, disk.stored.term(1))]
        restarted = TailStorage(HardState(), Snapshot(), (0, 0), 20, terms, disk.stored.entries, Memory())
        made = Made(restarted, disk, GroupOptions())
        made.begin()
        begin_install(made.snapshots)
        disk.stored.apply_snapshot(Snapshot(b"the leader's", SnapshotMetadata(CONF_STATE, 30, 2)))
        await asyncio.sleep(1)
        assert (made.snapshots.end(), disk.writes) == (0, [])

    run(scenario())


@pytest.mark.parametrize("late", [False, True], ids=["before it is written", "while it is written"])
def test_the_leaders_snapshot_supersedes_a_concurrent_local_snapshot(late: bool) -> None:
    async def scenario() -> None:
        disk = FakeDisk()
        made = Made(stored_copy(disk, 20), disk, GroupOptions())
        if late:
            made.begin()
            await asyncio.sleep(0.0001)
        begin_install(made.snapshots)
        made.snapshots.note_applied(Entry(index=11))
        assert not made.snapshots.is_due()
        if not late:
            made.begin()
        made.storage.apply_snapshot(Snapshot(b"the leader's", SnapshotMetadata(CONF_STATE, 30, 2)))
        await asyncio.sleep(1)
        end_install(made.snapshots)
        made.snapshots.end()
        assert made.storage.snapshot().data == b"the leader's"
        assert len(disk.writes) == late

    run(scenario())


@pytest.mark.parametrize(
    ("options", "is_wanted"),
    [
        pytest.param(GroupOptions(snapshot_entries=3), False, id="by entries"),
        pytest.param(GroupOptions(snapshot_bytes=31), False, id="by bytes"),
        pytest.param(GroupOptions(), True, id="because somebody needs it"),
    ],
)
def test_local_snapshot_is_no_longer_due_after_a_received_snapshot_is_installed(
    options: GroupOptions, is_wanted: bool
) -> None:
    snapshots = Made(log_of(3), FakeDisk(), options).snapshots
    assert not snapshots.is_due()
    for entry in log_of(3).entries(1, 4, 10**9):
        snapshots.note_applied(entry)
    snapshots.wanted = is_wanted
    assert snapshots.is_due()
    begin_install(snapshots)
    end_install(snapshots)
    assert not snapshots.is_due()


def test_taking_a_snapshot_raises_log_error_if_it_cannot_be_recorded_in_the_raft_log() -> None:
    async def scenario() -> None:
        disk = FakeDisk()
        disk.is_broken = True
        made = Made(stored_copy(disk, 20), disk, GroupOptions())
        made.snapshots.end()  # there is none
        made.begin()
        made.snapshots.end()  # it goes on
        await asyncio.sleep(1)
        with pytest.raises(LogError):
            made.snapshots.end()

    run(scenario())


def test_closing_the_group_abandons_a_snapshot_without_writing_to_the_log() -> None:
    async def scenario() -> None:
        disk = FakeDisk()
        made = Made(stored_copy(disk, 20), disk, GroupOptions())
        made.begin()
        await close(made.life)
        made.begin()  # One that begins after the close is abandoned, too.
        await close(made.life)
        await asyncio.sleep(1)
        assert not disk.writes

    run(scenario())


class Slow(Notebook):
    """A state that takes long to write."""

    def __init__(self) -> None:
        super().__init__()
        self.has_begun = threading.Event()
        self.is_written = False

    def capture(self) -> Any:
        return self

    def install_files(self, reader: object) -> None:
        """It is never read."""

    def write(self, writer: SnapshotWriter) -> None:
        with writer.open("state") as file:
            for _ in range(100):
                file.write(bytes(BLOCK_BYTES))
                self.has_begun.set()
        self.is_written = True

    def close(self) -> None:
        """Nothing is kept."""


def test_closing_aborts_a_running_snapshot_write_and_removes_its_files() -> None:
    """A worker thread may need hours to write a large snapshot, and Python waits for such threads at exit. Closing a
    group must therefore abort the write.
    """

    async def scenario() -> None:
        disk, machine, workers = FakeDisk(), Slow(), Workers()
        state = ReplicaState(machine)
        state.index, state.members = 10, MEMBERS
        store = disk.snapshots = SnapshotStore(bytes_per_second=20 * BLOCK_BYTES)
        snapshots = snapshots_of(state, stored_copy(disk, 20), disk, life := life_of(workers))
        snapshots.begin(lambda: None)
        assert await asyncio.to_thread(machine.has_begun.wait, 10)
        await close(life)
        await asyncio.to_thread(workers._long.shutdown)
        assert not machine.is_written
        assert not store._busy
        assert not store._files.names(str(GROUP))

    asyncio.run(scenario())


def test_cleanup_of_old_snapshots_spares_a_snapshot_that_was_just_written_for_a_peer() -> None:
    """A node writes a snapshot at index 10 to send to a peer. Before it opens that snapshot for sending, it takes
    another at index 15 and cleans up older ones. The snapshot at index 10 must still open.
    """

    async def scenario() -> None:
        disk, workers = FakeDisk(), Workers(threads=1)
        state = ReplicaState(Notebook())
        state.index, state.members = 10, MEMBERS
        storage = stored_copy(disk, 20)
        snapshots = snapshots_of(state, storage, disk, life := life_of(workers))
        go_on = threading.Event()
        busy = asyncio.create_task(workers.run(go_on.wait, is_long=True))
        opening = asyncio.create_task(snapshots.files.open_files())
        for _ in range(10):
            await asyncio.sleep(0)  # the thread is to make them next
        named = storage.create_snapshot(15, CONF_STATE, Reference(bytes(16), 0, has_machine=True).encode())
        sweeping = asyncio.create_task(workers.run(lambda: disk.snapshots.sweep(GROUP, named, 1), is_long=True))
        await asyncio.sleep(0)
        go_on.set()
        await asyncio.gather(busy, sweeping)
        with await opening as reader:
            assert reader.manifest.metadata.index == 10
        await close(life)
        assert not disk.snapshots._held

    asyncio.run(scenario())


def test_snapshot_files_made_for_peers_are_shared_and_old_ones_are_removed() -> None:
    async def scenario() -> None:
        disk, workers = FakeDisk(), Workers(threads=1)
        state = ReplicaState(Notebook())
        state.index, state.members = 10, MEMBERS
        snapshots = snapshots_of(state, stored_copy(disk, 20), disk, life := life_of(workers))
        for index in range(11, 16):
            state.index = index
            readers = await asyncio.gather(*(snapshots.files.open_files() for _ in range(3)))
            assert {reader.manifest.metadata.index for reader in readers} == {index}
            for reader in readers:
                reader.close()
            assert len(disk.snapshots._files.names(str(GROUP))) <= 2
        await close(life)
        assert not disk.snapshots._held

    asyncio.run(scenario())


# -- a slow follower


@pytest.mark.long
def test_a_follower_behind_a_slow_link_catches_up_with_one_snapshot() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open(options=GroupOptions(snapshot_bytes=20_000, catch_up_bytes=2_000))
        follower, leader = await cluster.follower(), await cluster.leader()
        await cluster.crash(follower.id)
        await asyncio.sleep(5)  # the leader counts on it no more
        for _ in range(100):
            await leader.group.propose(b"x" * 1_000)
        cluster.bytes_per_second[follower.id] = 40_000
        cluster.sent.clear()
        follower = await cluster.start(follower.id)
        for _ in range(400):  # 20,000 bytes a second, all the time
            await asyncio.gather(leader.group.propose(b"y" * 1_000), asyncio.sleep(0.05))
            status = leader.group.status()
            its = status.core.progress[follower.id]
            if its.state is not ProgressState.StateProbe:  # all that it has not got is kept
                assert status.first_index <= max(its.match, its.pending_snapshot) + 1
        assert len(leader.notebook.lines) - len(follower.notebook.lines) < 10
        snapshots = [message for message in cluster.sent if message.type is MessageType.MsgSnap]
        assert len(snapshots) == 1
        await cluster.until_equal()
        assert leader.disk.stored.last_index() - leader.disk.stored.first_index() < 50  # and then it goes
        await cluster.end()

    simulate(scenario())


@pytest.mark.slow
def test_an_interrupted_transfer_resends_the_same_snapshot_although_newer_ones_exist() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open(options=GroupOptions(snapshot_entries=20, catch_up_entries=5))
        follower, leader = await cluster.follower(), await cluster.leader()
        await cluster.crash(follower.id)
        await asyncio.sleep(5)  # the leader counts on it no more
        for _ in range(60):
            await leader.group.propose(b"x")
        begun: list[Snapshot | None] = []

        def lose(message: Message) -> bool:
            if message.type is MessageType.MsgSnap:
                begun.append(message.snapshot)
            return message.type is MessageType.MsgSnap and len(begun) < 3

        cluster.lose = lose
        for life in range(3):
            await cluster.start(follower.id)
            await cluster.until(lambda life=life: len(begun) > life)  # type: ignore[misc]
            if life < 2:
                await cluster.crash(follower.id)
                for _ in range(60):  # which make newer snapshots
                    await leader.group.propose(b"y")
        await cluster.until_equal()
        assert begun[0] is not None
        assert leader.disk.stored.snapshot().metadata.index > begun[0].metadata.index + 100
        assert all(snapshot == begun[0] for snapshot in begun)
        await cluster.end()

    simulate(scenario())


def test_a_snapshot_kept_for_an_absent_follower_is_released_after_kept_ticks() -> None:
    store = SnapshotStore()
    begun = BegunSnapshots()
    snapshot = ReplicaState(Notebook()).capture(1).write(store, GROUP)
    begun.add(3, store.open(GROUP, snapshot))
    assert begun.needed_from(9) == 1
    begun.on_ticks(KEPT_TICKS + 1)  # it is on its way
    assert begun.find(3, 1) is not None
    begun.report(3, ok=False)
    begun.on_ticks(KEPT_TICKS)
    assert begun.find(3, 1) is not None
    begun.report(3, ok=False)
    begun.on_ticks(KEPT_TICKS + 1)
    assert (begun.find(3, 1), begun.needed_from(9)) == (None, 10)
    for reason in ("the log does not reach back", "it does not take it"):
        begun.add(3, store.open(GROUP, snapshot))
        first = 2 if "log" in reason else 1
        assert not all(begun.find(3, first) for _ in range(100))
