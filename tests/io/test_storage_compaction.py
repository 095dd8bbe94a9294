"""The limits of a SqliteStorage's snapshots: what counts toward the next one, and exactly which entries it deletes."""

import pytest
import test_reading_the_snapshot as reading
from test_sqlite_storage import entries, received
from test_storage_policy import MIB, Leader

from pyraft import Config, RawNode, Ready, SnapshotStatus, SnapshotUnavailableError
from pyraft.io import SqliteStorage, followers
from raftpb import (
    ConfChange,
    ConfChangeType,
    ConfState,
    Entry,
    EntryType,
    HardState,
    Message,
    MessageType,
    decode_change,
)

MEMBERS = ConfState([1])


@pytest.fixture
def log():
    with SqliteStorage(":memory:") as log:
        log.save(Ready(hard_state=HardState(1, 1, 2), entries=entries(1, 5)))
        yield log


def started_on(log):
    """Return a node that has applied the committed entries of `log`."""
    node = RawNode(Config(id=1, storage=log))
    while node.has_ready():
        log.save(node.ready())
        node.advance()
    return node


def entry_of_size(index, size):
    overhead = Entry(term=1, index=index, data=bytes(size)).encoded_size() - size
    return Entry(term=1, index=index, data=bytes(size - overhead))


@pytest.mark.parametrize(("size", "is_due"), [(16 * MIB - 1, False), (16 * MIB, True)])
def test_only_entries_applied_after_a_received_snapshot_count_toward_the_next_one(log, size, is_due):
    log.save(Ready(snapshot=received(20_000)))
    applied, uncommitted = entry_of_size(20_001, size), Entry(term=1, index=20_002)
    log.save(Ready(hard_state=HardState(1, 1, applied.index), entries=[applied, uncommitted]))
    assert log.needs_snapshot(started_on(log)) is is_due


@pytest.mark.parametrize(("log_per_snapshot", "is_due"), [(0, True), (0.5, True), (1, False)])
def test_log_per_snapshot_below_1_makes_a_snapshot_due_while_the_log_is_smaller_than_it(log_per_snapshot, is_due):
    with SqliteStorage(":memory:", log_per_snapshot=log_per_snapshot) as log:
        snapshot = received(1, data=bytes(17 * MIB))
        log.save(Ready(snapshot=snapshot, hard_state=HardState(1, 1, 2), entries=[entry_of_size(2, 16 * MIB)]))
        assert log.needs_snapshot(started_on(log)) is is_due


def test_snapshot_that_lists_the_same_members_in_another_order_makes_no_new_one_due(log):
    log.keep_snapshot(1, ConfState([2, 1]), b"state")
    assert not log.needs_snapshot(started_on(log))


def test_members_seen_by_needs_snapshot_do_not_restrict_a_snapshot_at_a_later_index(log):
    log.keep_snapshot(1, MEMBERS, b"state")
    assert log.needs_snapshot(started_on(log), every=1)
    log.keep_snapshot(3, ConfState([1, 2]), b"state")
    assert log.snapshot_metadata().conf_state == ConfState([1, 2])


def test_snapshot_beyond_the_saved_commit_index_raises_that_index(log):
    log.keep_snapshot(4, MEMBERS, b"state")
    assert log.initial_state() == (HardState(1, 1, 4), MEMBERS)


def test_snapshot_is_unaffected_by_later_changes_to_the_callers_buffer(log):
    log.keep_snapshot(2, MEMBERS, buffer := bytearray(b"state"))
    buffer[:] = b"other"
    assert log.snapshot().data == b"state"


def test_snapshot_counts_as_begun_once_keep_snapshot_takes_its_pieces(log):
    def pieces():
        yield bytes([log.has_begun_snapshot_after(1), log.has_begun_snapshot_after(2)])

    assert not log.has_begun_snapshot_after(0)
    log.keep_snapshot(2, MEMBERS, pieces())
    assert list(log.snapshot().data) == [True, False]


@pytest.mark.parametrize(("index", "keep"), [(0, 0), (2, 2), (2, 1), (4097, 0)])
def test_snapshot_deletes_all_covered_entries_but_the_last_keep(log, index, keep):
    """The storage deletes 4,096 entries in one transaction."""
    log.save(Ready(entries=entries(6, index)))
    log.keep_snapshot(index, MEMBERS, b"state", keep)
    assert log.first_index() == index - keep + 1


def test_snapshot_received_while_keep_snapshot_reads_the_log_supersedes_the_local_one():
    class Overtaken(SqliteStorage):
        def entries(self, *arguments):
            self.save(Ready(snapshot=received(9)))
            return super().entries(*arguments)

    with Overtaken(":memory:") as log:
        log.save(Ready(entries=entries(1, 5)))
        log.keep_snapshot(3, MEMBERS, b"local")
        assert (log.snapshot(), log.first_index()) == (received(9), 10)


def confirm(node, index):
    node.step(Message(MessageType.MsgAppResp, to=1, from_=2, term=2, index=index))


def let_the_follower_fall_silent(leader):
    for _ in range(25):
        leader.node.tick()
    leader.work()


def retained_after(leader, count, state_bytes=0):
    """Write `count` entries of 1,000 bytes and make a snapshot. Return the length of the log."""
    leader.write(count, 1000)
    leader.log.make_snapshot(leader.node, bytes(state_bytes))
    return leader.log.last_index() + 1 - leader.log.first_index()


def test_no_entries_are_retained_for_a_silent_follower_that_has_confirmed_its_snapshot():
    leader = Leader()
    confirm(leader.node, leader.begin_to_send_a_snapshot())
    leader.node.report_unreachable(2)
    let_the_follower_fall_silent(leader)
    assert retained_after(leader, 5) == 0


def test_no_entries_are_retained_for_a_silent_member_that_cannot_have_been_sent_a_snapshot():
    leader = Leader()
    leader.write(3, 10)
    leader.node.propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddLearnerNode, 2))
    leader.work()
    let_the_follower_fall_silent(leader)
    assert retained_after(leader, 5) == 0


@pytest.mark.parametrize(("keep", "retained"), [(10, 15), (9, 0)])
def test_entries_for_a_restoring_follower_are_retained_only_while_none_of_them_is_deleted(keep, retained):
    leader = Leader()
    leader.begin_to_send_a_snapshot()
    leader.node.report_snapshot(2, SnapshotStatus.SnapshotFinish)
    let_the_follower_fall_silent(leader)
    assert retained_after(leader, 5) == 5
    leader.write(5, 10)
    leader.log.keep_snapshot(*leader.node.applied_state(), b"state", keep)
    assert retained_after(leader, 5) == retained


@pytest.mark.parametrize(("log_per_snapshot", "retained"), [(3, 11), (4, 10)])
def test_follower_one_entry_beyond_the_snapshots_size_keeps_its_entries_only_with_frequent_snapshots(
    monkeypatch, log_per_snapshot, retained
):
    monkeypatch.setattr(followers, "SLOW_FOLLOWER_BYTES", 0)
    leader = Leader(log_per_snapshot=log_per_snapshot)
    leader.begin_to_send_a_snapshot()
    assert retained_after(leader, 11, state_bytes=10_500) == retained


def test_new_snapshot_stays_on_the_disk_if_the_waiting_follower_can_now_catch_up_from_the_log(tmp_path):
    with SqliteStorage(tmp_path / "log", create=True) as log:
        leader = reading.Leader(log, lambda log: RawNode(Config(id=1, storage=log)))
        log.read_snapshots_with(reading.ManualPool().submit)
        assert leader.answer_heartbeat() == []
        confirm(leader.node, log.last_index())
        leader.node.propose(b"command")
        leader.work()
        log.make_snapshot(leader.node, iter([reading.NEW]))
        (file,) = tmp_path.glob("*snapshot*")
        file.write_bytes(reading.OLD)
        with pytest.raises(SnapshotUnavailableError):
            log.snapshot()


def test_joiner_that_refuses_a_log_without_the_initial_members_gets_the_leaders_next_snapshot():
    with SqliteStorage(":memory:") as first, SqliteStorage(":memory:") as second:
        leader = RawNode(Config(id=1, storage=first, conf_state=MEMBERS))
        nodes = {1: leader, 2: RawNode(Config(id=2, storage=second))}

        def run(ticks):
            for _ in range(ticks):
                leader.tick()
                for node in nodes.values():
                    while node.has_ready():
                        node.storage.save(ready := node.ready())
                        for message in ready.messages:
                            nodes[message.to].step(message)
                        for entry in ready.committed_entries:
                            if entry.type is not EntryType.EntryNormal:
                                node.apply_conf_change(decode_change(entry))
                        node.advance()

        leader.campaign()
        run(1)
        leader.propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddNode, 2))
        run(5)
        assert second.last_index() == 0
        first.make_snapshot(leader, b"state")
        run(5)
        assert second.snapshot().data == b"state"
        assert nodes[2].status().config.conf_state().voters == (1, 2)
