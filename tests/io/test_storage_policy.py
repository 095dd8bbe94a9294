"""When a SqliteStorage asks for a snapshot, and which entries it keeps for followers."""

from random import Random

import pytest

from pyraft import Config, Peer, RawNode, SnapshotStatus
from pyraft.host import GroupOptions
from pyraft.io import SqliteStorage, followers
from raftpb import ConfChange, ConfChangeType, EntryType, Message, MessageType, decode_change

MIB = 1 << 20


class Leader:
    """A sole voter on a SqliteStorage, with a first snapshot of `state_bytes`."""

    def __init__(self, state_bytes=0, path=":memory:", **options):
        self.log = SqliteStorage(path, create=True, **options)
        self.node = RawNode(Config(id=1, storage=self.log, random=Random(1), max_entry_size=2 * MIB))
        self.node.bootstrap([Peer(1)])
        self.work()
        self.node.campaign()
        self.work()
        self.log.make_snapshot(self.node, bytes(state_bytes))

    def work(self):
        while self.node.has_ready():
            self.log.save(ready := self.node.ready())
            for entry in ready.committed_entries:
                if entry.type is not EntryType.EntryNormal:
                    self.members = self.node.apply_conf_change(decode_change(entry))
            self.node.advance()

    def write(self, count, size):
        data = bytes(size)
        for _ in range(count):
            self.node.propose(data)
        self.work()

    def writes_until_due(self, count, size, **options):
        written = 0
        while not self.log.needs_snapshot(self.node, **options):
            self.write(count, size)
            written += count
        return written

    def begin_to_send_a_snapshot(self):
        """Add a learner, which answers that it has nothing. Return the index of the snapshot that it is sent."""
        self.node.propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddLearnerNode, 2))
        self.work()
        self.log.make_snapshot(self.node, b"state")
        probed = self.node.status().progress[2].next - 1
        self.node.step(Message(MessageType.MsgAppResp, to=1, from_=2, term=2, index=probed, reject=True))
        self.work()
        return self.node.status().progress[2].pending_snapshot


@pytest.mark.parametrize(
    ("state_bytes", "count", "size", "options", "due"),
    [
        (0, 1000, 10, {}, 10_000),
        (MIB, 1, MIB, {}, 16),
        (10 * MIB, 1, MIB, {}, 40),
        (MIB, 1000, 200, {}, 21_000),
        (10 * MIB, 1, 10, {"every": 7}, 7),
        (10 * MIB, 1000, 10, {"every": 10_000}, 10_000),
        (0, 1, MIB, {"every": 30}, 30),
    ],
)
def test_snapshot_is_due_by_log_size_unless_an_entry_count_is_configured(state_bytes, count, size, options, due):
    leader = Leader(state_bytes)
    for _ in range(2):
        assert leader.writes_until_due(count, size, **options) == due
        leader.log.make_snapshot(leader.node, bytes(state_bytes))


@pytest.mark.slow
def test_entries_from_before_a_restart_count_toward_the_next_snapshot(tmp_path):
    leader = Leader(path=tmp_path / "log")
    leader.write(10, MIB)
    leader.log.close()
    with SqliteStorage(tmp_path / "log") as leader.log:
        leader.node = RawNode(Config(id=1, storage=leader.log, max_entry_size=2 * MIB))
        leader.work()
        leader.node.campaign()
        leader.work()
        assert leader.writes_until_due(1, MIB) == 6


def test_host_and_storage_default_to_the_same_log_retention_limit_for_slow_followers():
    assert GroupOptions().slow_follower_bytes == followers.SLOW_FOLLOWER_BYTES


def test_keep_snapshot_refuses_a_conf_state_that_is_outdated_at_the_snapshot_index():
    leader = Leader()
    earlier = leader.members
    leader.node.propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddLearnerNode, 2))
    leader.work()
    assert leader.log.needs_snapshot(leader.node)
    with pytest.raises(ValueError, match="at index 3 the node had"):
        leader.log.keep_snapshot(3, earlier, b"state")
    assert leader.log.snapshot().metadata.index == 2


@pytest.mark.parametrize("is_kept_later", [False, True])
def test_entries_after_an_in_flight_snapshot_are_not_compacted(is_kept_later):
    leader = Leader()
    in_flight = leader.begin_to_send_a_snapshot()
    for _ in range(2):
        leader.writes_until_due(1, 10, every=5)
        if is_kept_later:
            leader.log.keep_snapshot(leader.node.basic_status().applied, leader.members, b"state")
        else:
            leader.log.make_snapshot(leader.node, b"state")
    assert (leader.log.first_index(), leader.log.snapshot().metadata.index) == (in_flight + 1, in_flight + 10)


@pytest.mark.parametrize("snapshots_before_it_has_left", [0, 2])
def test_entries_after_a_sent_snapshot_are_retained_while_the_follower_is_silent(snapshots_before_it_has_left):
    leader = Leader()
    in_flight = leader.begin_to_send_a_snapshot()
    for number in range(4):
        if number == snapshots_before_it_has_left:
            leader.node.report_snapshot(2, SnapshotStatus.SnapshotFinish)
        for _ in range(25):
            leader.node.tick()
        leader.write(5, 10)
        leader.log.make_snapshot(leader.node, b"state")
    assert not leader.node.status().progress[2].recent_active
    assert leader.log.first_index() == in_flight + 1


@pytest.mark.parametrize(("state_bytes", "kept"), [(0, 3), (6500, 6)])
def test_entries_retained_for_a_slow_follower_are_bounded(state_bytes, kept, monkeypatch):
    monkeypatch.setattr(followers, "SLOW_FOLLOWER_BYTES", 3500)
    leader = Leader()
    leader.begin_to_send_a_snapshot()
    leader.write(10, 1000)
    leader.log.make_snapshot(leader.node, bytes(state_bytes))
    assert leader.log.last_index() + 1 - leader.log.first_index() == kept


def retained_after_each(leader, rounds):
    """Write ten entries and make a snapshot as large as they are, `rounds` times. Return the lengths of the log."""
    lengths = []
    for _ in range(rounds):
        leader.write(10, 1000)
        leader.log.make_snapshot(leader.node, bytes(10_500))
        lengths.append(leader.log.last_index() + 1 - leader.log.first_index())
    return lengths


@pytest.mark.parametrize("is_silent", [False, True], ids=["receiving", "restoring"])
@pytest.mark.parametrize(
    ("log_per_snapshot", "lengths"), [(1, [10, 20, 30, 40, 41]), (3, [10, 20, 20]), (4, [10, 10]), (9, [10, 10])]
)
def test_entries_for_a_lagging_follower_are_kept_across_more_snapshots_if_log_per_snapshot_is_lower(
    monkeypatch, log_per_snapshot, lengths, is_silent
):
    monkeypatch.setattr(followers, "SLOW_FOLLOWER_BYTES", 0)
    leader = Leader(log_per_snapshot=log_per_snapshot)
    leader.begin_to_send_a_snapshot()
    if is_silent:
        leader.node.report_snapshot(2, SnapshotStatus.SnapshotFinish)
        for _ in range(25):
            leader.node.tick()
    assert retained_after_each(leader, len(lengths)) == lengths
    assert retained_after_each(leader, 1) <= [10], "its entries are gone, so a longer log would not serve it"


def test_frequent_snapshots_do_not_extend_log_retention_for_a_member_that_never_answered(monkeypatch):
    monkeypatch.setattr(followers, "SLOW_FOLLOWER_BYTES", 0)
    leader = Leader(log_per_snapshot=1)
    leader.node.propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddLearnerNode, 2))
    leader.work()
    for _ in range(25):
        leader.node.tick()
    assert retained_after_each(leader, 3) == [11, 10, 0]


def test_snapshot_keeps_the_index_and_members_captured_by_begin_snapshot():
    leader = Leader()
    leader.write(5, 1)
    index, members = leader.log.last_index(), leader.members
    store = leader.log.begin_snapshot(leader.node)
    leader.node.propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddLearnerNode, 2))
    leader.write(5, 1)
    store(b"five", keep=2)
    stored = leader.log.snapshot()
    assert (stored.data, stored.metadata.index, stored.metadata.conf_state) == (b"five", index, members)
    assert leader.log.first_index() == index - 1


@pytest.mark.parametrize("later", [0, 1])
def test_snapshot_begun_earlier_does_not_overwrite_a_newer_stored_snapshot(later):
    leader = Leader()
    leader.write(5, 1)
    store = leader.log.begin_snapshot(leader.node)
    leader.write(later, 1)
    leader.log.make_snapshot(leader.node, b"newer")
    store(b"older")
    assert leader.log.snapshot().data == b"newer"


@pytest.mark.parametrize(
    "fail",
    [
        pytest.param(lambda log, node: log.make_snapshot(node, "text"), id="argument"),
        pytest.param(lambda log, node: log.keep_snapshot(*node.applied_state(), iter(["text"])), id="piece"),
    ],
)
def test_failed_snapshot_is_not_reported_as_in_progress(fail):
    leader = Leader()
    stored = leader.log.snapshot_metadata().index
    leader.write(1, 1)
    with pytest.raises(TypeError):
        fail(leader.log, leader.node)
    assert not leader.log.has_begun_snapshot_after(stored)
    assert leader.log.has_begun_snapshot_after(stored - 1)


def test_later_snapshot_stays_in_progress_when_an_earlier_one_fails():
    leader = Leader()
    leader.write(1, 1)
    store_earlier = leader.log.begin_snapshot(leader.node)
    leader.write(1, 1)
    leader.log.begin_snapshot(leader.node)
    with pytest.raises(TypeError):
        store_earlier(iter(["text"]))
    assert leader.log.has_begun_snapshot_after(leader.log.last_index() - 1)
