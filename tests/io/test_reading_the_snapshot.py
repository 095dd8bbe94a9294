"""A leader's loop does not wait for the file of its snapshot, and every other caller still gets the data."""

import asyncio
import threading
from concurrent.futures import Future, ThreadPoolExecutor

import pytest

from pyraft import Config, Peer, RawNode, SnapshotUnavailableError
from pyraft.core.log_reader import snapshot_without_waiting
from pyraft.io import SqliteStorage, Transport
from pyraft.io.snapshot_files import SnapshotFiles
from raftpb import ConfChange, ConfChangeType, EntryType, Message, MessageType, decode_change
from rafttest.record import Player, RecordingNode, read_segment

OLD, NEW = b"old" * 100_000, b"new" * 100_000


class Leader:
    """A sole voter whose learner, node 2, needs the snapshot. `OLD` is only in its file."""

    def __init__(self, storage, make_node):
        self.storage = storage
        self.node = make_node(storage)
        self.node.bootstrap([Peer(1)])
        self.work()
        self.node.campaign()
        self.work()
        self.node.propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddLearnerNode, 2))
        self.make_snapshot(OLD)

    def work(self):
        messages = []
        while self.node.has_ready():
            self.storage.save(ready := self.node.ready())
            messages += ready.messages
            for entry in ready.committed_entries:
                if entry.type is not EntryType.EntryNormal:
                    self.node.apply_conf_change(decode_change(entry))
            self.node.advance()
        return messages

    def make_snapshot(self, data):
        """Make a snapshot without the node, so that no entry is retained for the learner."""
        self.node.propose(b"command")
        self.work()
        self.storage.keep_snapshot(*self.node.applied_state(), iter([data]))

    def answer_heartbeat(self):
        """Return the data of the snapshots that the leader sends when node 2 answers."""
        self.node.tick()
        self.node.step(Message(MessageType.MsgHeartbeatResp, to=1, from_=2, term=2))
        return [message.snapshot.data for message in self.work() if message.snapshot is not None]


@pytest.fixture
def start(tmp_path):
    with SqliteStorage(tmp_path / "log", create=True) as storage:
        yield lambda make_node=lambda storage: RawNode(Config(id=1, storage=storage)): Leader(storage, make_node)


class ManualPool:
    """Runs its jobs when the test says so."""

    def __init__(self):
        self.jobs = []

    def submit(self, job):
        self.jobs.append((job, Future()))
        return self.jobs[-1][1]

    def run(self):
        for job, future in self.jobs:
            future.set_result(job())
        self.jobs.clear()


class SlowDisk:
    """Holds each read of a snapshot before it opens the file, until `may_read` is set."""

    def __init__(self, monkeypatch):
        self.is_reading, self.may_read = threading.Event(), threading.Event()
        self.readers = []
        load = SnapshotFiles.load

        def slow_load(files, reference):
            self.readers.append(threading.current_thread())
            self.is_reading.set()
            assert self.may_read.wait(20), "somebody has waited for this read"
            return load(files, reference)

        monkeypatch.setattr(SnapshotFiles, "load", slow_load)


def test_leader_with_a_thread_pool_sends_a_stored_snapshot_only_after_reading_it_in_the_background(start):
    leader, pool = start(), ManualPool()
    leader.storage.read_snapshots_with(pool.submit)
    assert leader.answer_heartbeat() == leader.answer_heartbeat() == []
    assert len(pool.jobs) == 1
    pool.run()
    assert leader.answer_heartbeat() == [OLD]


def test_leader_without_a_thread_pool_sends_a_stored_snapshot_at_once(start):
    assert start().answer_heartbeat() == [OLD]


def test_leader_reads_the_snapshot_synchronously_if_the_thread_pool_is_shut_down(start):
    leader = start()
    with ThreadPoolExecutor() as pool:
        leader.storage.read_snapshots_with(pool.submit)
    assert leader.answer_heartbeat() == [OLD]


def test_read_snapshots_with_rejects_a_non_callable_pool(start):
    with pytest.raises(TypeError, match="expected a function"):
        start().storage.read_snapshots_with(ManualPool())


def test_new_snapshot_can_be_sent_without_a_disk_read_only_if_a_follower_was_waiting_for_one(start):
    leader, pool = start(), ManualPool()
    leader.storage.read_snapshots_with(pool.submit)
    assert leader.answer_heartbeat() == []
    leader.make_snapshot(NEW)
    assert leader.answer_heartbeat() == [NEW], "although the pool has run no job"
    leader.make_snapshot(OLD)
    with pytest.raises(SnapshotUnavailableError, match="being read"):
        snapshot_without_waiting(leader.storage)


@pytest.mark.parametrize("is_live", [False, True])
def test_new_snapshot_is_sent_at_once_to_a_waiting_follower_unless_the_follower_had_stopped_answering(start, is_live):
    leader = start()
    leader.storage.read_snapshots_with(ManualPool().submit)
    for _ in range(25):
        assert leader.answer_heartbeat() == []
    for _ in range(0 if is_live else 25):
        leader.node.tick()
    leader.node.propose(b"command")
    leader.work()
    leader.storage.make_snapshot(leader.node, iter([NEW]))
    assert leader.answer_heartbeat() == ([NEW] if is_live else [])


def test_restarted_node_starts_at_the_snapshot_index_without_waiting_for_a_background_snapshot_read(start):
    leader = start()
    leader.node.propose(b"command")
    leader.work()
    leader.storage.keep_snapshot(*leader.node.applied_state(), iter([NEW]), keep=100)
    leader.storage.read_snapshots_with(ManualPool().submit)
    restarted = RawNode(Config(id=1, storage=leader.storage))
    assert restarted.basic_status().applied == leader.storage.last_index()


def test_leader_sends_the_snapshot_returned_by_a_storage_wrapper(start):
    class Decoding:
        def __init__(self, storage):
            self.storage = storage

        def __getattr__(self, name):
            return getattr(self.storage, name)

        def snapshot(self):
            stored = self.storage.snapshot()
            return type(stored)(stored.data.upper(), stored.metadata)

    leader = start(lambda storage: RawNode(Config(id=1, storage=Decoding(storage))))
    leader.storage.read_snapshots_with(ManualPool().submit)
    assert leader.answer_heartbeat() == [OLD.upper()]


def test_recording_of_a_leader_with_a_background_snapshot_read_replays_identically(start, tmp_path):
    leader = start(lambda storage: RecordingNode(Config(id=1, storage=storage), tmp_path / "recording"))
    leader.storage.read_snapshots_with((pool := ManualPool()).submit)
    assert leader.answer_heartbeat() == []
    pool.run()
    assert leader.answer_heartbeat() == [OLD]
    leader.node.close()
    assert [Player(read_segment(file)).play() for file in tmp_path.glob("recording/*.rec")] == [None]


def test_snapshot_is_read_in_a_background_thread_only_while_the_transport_is_open(start, monkeypatch):
    leader, disk = start(), SlowDisk(monkeypatch)

    async def main():
        await asyncio.get_running_loop().shutdown_default_executor()
        async with Transport(leader.node, group="g", listen="127.0.0.1:0"):
            assert leader.answer_heartbeat() == []
            disk.may_read.set()
            async with asyncio.timeout(20):
                while not (sent := leader.answer_heartbeat()):
                    await asyncio.sleep(0.001)
            assert sent == [OLD]
        leader.make_snapshot(NEW)
        assert snapshot_without_waiting(leader.storage).data == NEW

    asyncio.run(main())
    assert [reader is threading.current_thread() for reader in disk.readers] == [False, True]


def test_snapshot_replaced_during_a_read_yields_the_new_data_without_error(start, monkeypatch, caplog):
    leader, disk = start(), SlowDisk(monkeypatch)
    with ThreadPoolExecutor() as pool:
        reads = [pool.submit(leader.storage.snapshot) for _ in range(2)]
        assert disk.is_reading.wait(20)
        leader.make_snapshot(NEW)
        disk.may_read.set()
    assert [read.result().data for read in reads] == [NEW, NEW]
    assert reads[0].result().metadata == leader.storage.snapshot_metadata()
    assert len(disk.readers) == 2, "the removed file, and the new one"
    assert not leader.storage.needs_snapshot(leader.node)
    assert "cannot be read" not in caplog.text


def test_slow_read_of_an_old_snapshot_does_not_replace_a_snapshot_made_during_the_read(start, monkeypatch):
    leader, load = start(), SnapshotFiles.load
    before = leader.storage.snapshot_metadata()

    def load_and_be_overtaken(files, reference):
        monkeypatch.undo()
        data = load(files, reference)
        leader.make_snapshot(NEW)
        return data

    monkeypatch.setattr(SnapshotFiles, "load", load_and_be_overtaken)
    first, second = leader.storage.snapshot(), leader.storage.snapshot()
    assert (first.data, first.metadata) == (OLD, before)
    assert (second.data, second.metadata.index) == (NEW, before.index + 1)


def test_needs_snapshot_is_true_after_a_background_read_finds_the_stored_snapshot_corrupted(start, tmp_path):
    leader, pool = start(), ManualPool()
    leader.storage.read_snapshots_with(pool.submit)
    with next(tmp_path.glob("*snapshot*")).open("r+b") as file:
        file.write(b"damage")
    assert leader.answer_heartbeat() == []
    pool.run()
    assert (leader.answer_heartbeat(), pool.jobs) == ([], [])
    assert leader.storage.needs_snapshot(leader.node)


@pytest.mark.parametrize("is_making_one", [False, True])
def test_sending_a_snapshot_whose_conf_state_lacks_the_receiver_warns_unless_a_newer_one_is_being_made(
    start, caplog, is_making_one
):
    leader = start()
    leader.node.propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddLearnerNode, 3))
    leader.work()
    if is_making_one:
        leader.storage.begin_snapshot(leader.node)

    async def main():
        async with Transport(leader.node, group="g", listen="127.0.0.1:0") as transport:
            transport.send([Message(MessageType.MsgSnap, 3, 1, 2, snapshot=leader.storage.snapshot())])

    asyncio.run(main())
    assert ("make one after each membership change" in caplog.text) is not is_making_one


def test_background_snapshot_read_after_storage_close_logs_nothing(start, tmp_path, caplog):
    leader, pool = start(), ManualPool()
    leader.storage.read_snapshots_with(pool.submit)
    leader.answer_heartbeat()
    assert pool.jobs
    leader.storage.close()
    for path in tmp_path.iterdir():
        path.unlink()
    caplog.clear()
    pool.run()
    assert not caplog.records
