"""`Config.guard_loop` in a running node: membership changes, proposals, and reads that wait for their index."""

import pickle
from dataclasses import fields
from functools import partial

import pytest
from harness import (
    Cluster,
    Host,
    acked,
    append,
    beat_back,
    change,
    config_of,
    follow,
    hand_out,
    heartbeat,
    host,
    leader,
    log_of,
    snapshot_message,
)

from pyraft import (
    ConfChangeError,
    CoreState,
    Duties,
    MemoryStorage,
    MisuseError,
    Peer,
    RawNode,
    ReadDroppedError,
    ReadDropReason,
    ReadState,
    ReadyLoop,
)
from raftpb import (
    ConfChange,
    ConfChangeType,
    ConfState,
    Entry,
    EntryType,
    Message,
    MessageType,
    Snapshot,
    SnapshotMetadata,
    decode_change,
    encode_conf_change_v2,
)
from rafttest.record import Player, RecordingNode, read_segment

MODES = pytest.mark.parametrize("asynchronous", [False, True], ids=["synchronous", "asynchronous"])
NONE_WAITS = "no committed membership change waits"


def refused(node, error, text, call, *arguments):
    before = node.raw.export_state()
    with pytest.raises(error, match=text):
        call(*arguments)
    assert node.raw.export_state() == before


def skip_changes(node):
    node.apply = node.applied.extend


def snapshot(index, *voters):
    return snapshot_message(1, Snapshot(b"", SnapshotMetadata(ConfState(voters), index, 1)))


# -- apply_conf_change


@MODES
def test_a_change_cannot_be_applied_before_it_is_handed_out(asynchronous):
    node = leader(async_storage_writes=asynchronous)
    follow(node, 2)
    node.raw.propose_conf_change(change("r3"))
    node.settle()
    refused(node, MisuseError, NONE_WAITS, node.raw.apply_conf_change, change("r3"))
    node.raw.step(acked(node.last, node.term))
    assert node.commit == node.last
    refused(node, MisuseError, NONE_WAITS, node.raw.apply_conf_change, change("r3"))
    node.settle()
    assert node.raw.status().config.voters == (1, 2)


@MODES
def test_each_change_that_is_handed_out_allows_one_call(asynchronous):
    node = host(async_storage_writes=asynchronous)
    hand_out(node, change("l4"), change("l5"))
    node.raw.apply_conf_change(change("l4"))
    node.raw.apply_conf_change(change("l5"))
    refused(node, MisuseError, NONE_WAITS, node.raw.apply_conf_change, change("l6"))


@MODES
@pytest.mark.parametrize("commit", [0, 1], ids=["first batch", "later batch"])
def test_a_skipped_change_is_refused_until_the_loop_states_its_rejection(asynchronous, commit):
    node = host((1,), commit=commit, async_storage_writes=asynchronous)
    hand_out(node, change("l4"))
    confirm = partial(node.raw.step_storage, node.apply_work[0].responses[0]) if asynchronous else node.raw.advance
    refused(node, MisuseError, r"up to entry 2 .* ConfChange\(node_id=0\)", confirm)
    node.raw.apply_conf_change(ConfChange(node_id=0))
    confirm()
    assert node.raw.applied_state() == (2, ConfState((1, 2, 3)))
    refused(node, MisuseError, NONE_WAITS, node.raw.apply_conf_change, change("l4"))


@MODES
def test_without_guard_ready_a_change_may_be_skipped_but_not_applied_once_its_batch_is_confirmed(asynchronous):
    node = host((1,), commit=1, async_storage_writes=asynchronous, guard_ready=False)
    hand_out(node, change("l4"))
    skip_changes(node)
    node.settle()
    refused(node, MisuseError, NONE_WAITS, node.raw.apply_conf_change, change("l4"))
    hand_out(node, change("l5"))
    assert node.raw.apply_conf_change(change("l5")).learners == (5,)


def test_the_changes_of_several_batches_are_counted_until_each_is_confirmed():
    node = host((1,), commit=1, async_storage_writes=True)
    node.settle()
    for index, steps in enumerate(("l4", "l5", "l6"), 2):
        entry = Entry(EntryType.EntryConfChangeV2, 1, index, encode_conf_change_v2(change(steps)))
        node.raw.step(append(1, (1, index - 1), [entry], commit=index))
        node.begin()
        node.append()
        node.begin()
    first, second, _ = node.apply_work
    node.raw.apply_conf_change(ConfChange(node_id=0))
    node.raw.step_storage(first.responses[0])
    node.raw.step_storage(first.responses[0])
    node.raw.apply_conf_change(change("l5"))
    node.raw.apply_conf_change(change("l6"))
    node.raw.step_storage(second.responses[0])
    refused(node, MisuseError, NONE_WAITS, node.raw.apply_conf_change, change("l4"))


def test_a_change_cannot_be_applied_once_a_stored_snapshot_covers_it():
    node = host(async_storage_writes=True, guard_ready=False)
    hand_out(node, change("l4"))
    node.raw.step(snapshot(9, 1, 2, 3, 4))
    node.begin()
    while node.append_work:
        node.append()
    refused(node, MisuseError, NONE_WAITS, node.raw.apply_conf_change, change("l4"))
    node.settle()
    assert node.raw.status().config.voters == (1, 2, 3, 4)


def founder(**knobs):
    """A node that has stored its bootstrap entries and handed them out."""
    node = Host(config_of(1, MemoryStorage(), **knobs))
    node.raw.bootstrap([Peer(1), Peer(2)])
    ready = node.begin()
    if node.append_work:
        node.append()
        return node, node.begin().committed_entries
    node.persist(ready.entries, ready.hard_state, None)
    return node, ready.committed_entries


@MODES
def test_the_initial_members_cannot_be_confirmed_without_a_call(asynchronous):
    node, entries = founder(async_storage_writes=asynchronous)
    confirm = (lambda: node.raw.step_storage(node.apply_work[0].responses[0])) if asynchronous else node.raw.advance
    refused(node, MisuseError, r"entry 1 .* apply_conf_change\(\)", confirm)
    node.apply(entries)
    confirm()
    assert node.raw.applied_state() == (2, ConfState((1, 2)))


def test_without_the_guard_the_calls_may_come_after_advance():
    node, entries = founder(guard_loop=False)
    node.raw.advance()
    node.apply(entries)
    assert node.raw.apply_conf_change(change("l3")) == ConfState((1, 2), (3,))


def test_a_change_in_the_first_batch_may_be_skipped_if_it_is_not_entry_1():
    node = host((1,), guard_ready=False)
    hand_out(node, change("l4"))
    skip_changes(node)
    node.finish()
    assert node.raw.applied_state() == (2, ConfState((1, 2, 3)))


@MODES
def test_a_ready_loop_that_rejects_the_initial_members_fails_at_once(asynchronous):
    class Frozen(Duties):
        def allows_change(self, entry):
            return False

    storage, loop = MemoryStorage(), ReadyLoop()
    node = RawNode(config_of(1, storage, async_storage_writes=asynchronous))
    node.bootstrap([Peer(1)])
    loop.add(node, storage, Frozen())
    with pytest.raises(MisuseError, match="reject none"):
        loop.run()


@MODES
def test_a_ready_loop_states_the_rejection_of_a_later_change_itself(asynchronous):
    class Frozen(Duties):
        def allows_change(self, entry):
            return entry.index == 1

        def apply(self, entries):
            pass

    storage, loop = MemoryStorage(), ReadyLoop()
    node = RawNode(config_of(1, storage, async_storage_writes=asynchronous))
    node.bootstrap([Peer(1)])
    loop.add(node, storage, Frozen())
    loop.run()
    node.campaign()
    loop.run()
    node.propose_conf_change(change("l2"))
    loop.run()
    assert node.applied_state() == (3, ConfState((1,)))


def as_pickled_without_the_guard(state):
    values = {one.name: getattr(state, one.name) for one in fields(state)}
    for name in ("changes_out", "lost_term", "lost_index"):
        del values[name]
    older = pickle.loads(pickle.dumps(state))
    older.changes_out = 99
    CoreState.__setstate__(older, (None, values))
    return older


@MODES
@pytest.mark.parametrize("copy", [lambda state: pickle.loads(pickle.dumps(state)), as_pickled_without_the_guard])
def test_a_node_from_a_pickled_state_takes_the_calls_that_were_due_and_no_more(copy, asynchronous):
    node = host(async_storage_writes=asynchronous)
    hand_out(node, change("l4"))
    twin = Host(node.config, copy(node.raw.export_state()))
    twin.raw.apply_conf_change(change("l4"))
    refused(twin, MisuseError, NONE_WAITS, twin.raw.apply_conf_change, change("l5"))
    node.settle()
    node.raw.step(heartbeat(2))
    node.begin()
    twin = Host(node.config, copy(node.raw.export_state()))
    refused(twin, MisuseError, NONE_WAITS, twin.raw.apply_conf_change, change("l5"))


def test_a_recording_with_refused_calls_replays(tmp_path):
    storage = MemoryStorage()
    node = RecordingNode(config_of(1, storage), tmp_path)
    node.bootstrap([Peer(1)])
    ready = node.ready()
    storage.append(ready.entries)
    with pytest.raises(MisuseError):
        node.advance()
    node.apply_conf_change(decode_change(ready.committed_entries[0]))
    with pytest.raises(MisuseError):
        node.apply_conf_change(change("v2"))
    node.advance()
    with pytest.raises(ValueError, match="empty"):
        node.propose(b"")
    with pytest.raises(ConfChangeError):
        node.propose_conf_change(change("v0"))
    node.step(heartbeat(2, commit=9))
    node.campaign()
    node.close()
    (path,) = tmp_path.glob("*.rec")
    player = Player(read_segment(path))
    assert player.play() is None
    assert player.node.export_state() == node.export_state()


# -- two snapshots in a row


@MODES
@pytest.mark.parametrize("guard_loop", [True, False])
def test_applied_state_has_the_members_of_each_snapshot_while_later_ones_are_pending(asynchronous, guard_loop):
    node = host(async_storage_writes=asynchronous, guard_loop=guard_loop)
    node.raw.step(snapshot(10, 1, 2, 3, 4))
    node.begin()
    node.raw.step(snapshot(20, 1, 2, 3, 4, 5))
    node.raw.step(snapshot(30, 1, 2, 3, 4, 5, 6))
    node.append() if asynchronous else node.finish()
    assert node.raw.applied_state() == (10, ConfState((1, 2, 3, 4)))
    assert node.raw.status().config.voters == (1, 2, 3, 4, 5, 6)
    node.settle()
    assert node.raw.applied_state() == (30, ConfState((1, 2, 3, 4, 5, 6)))


def test_a_repeated_or_made_up_response_for_a_snapshot_leaves_the_applied_members():
    node = host(async_storage_writes=True)
    for index in (10, 20, 30):
        node.raw.step(snapshot(index, 1, index))
        node.begin()
    old = node.append_work[0].responses[-1]
    node.append()
    node.append()
    node.raw.step_storage(old)
    assert node.raw.applied_state() == (20, ConfState((1, 20)))
    old.snapshot = Snapshot(b"", SnapshotMetadata(ConfState((1,), (1,)), 25, 1))
    node.raw.step_storage(old)
    assert node.raw.applied_state()[1] == ConfState((1, 20))
    assert node.raw.status().anomalies.ignored_storage_answers == 1


# -- proposals


@pytest.mark.parametrize("make", [leader, host])
@pytest.mark.parametrize("data", [b"", bytearray(), memoryview(b"")], ids=["bytes", "bytearray", "memoryview"])
def test_an_empty_proposal_is_refused(make, data):
    node = make()
    refused(node, ValueError, "empty.*add a byte", node.raw.propose, data)


@pytest.mark.parametrize("wanted", [ConfChange(ConfChangeType.ConfChangeRemoveNode, id=3), change("v4 r0")])
def test_a_proposed_change_without_a_node_id_is_refused_unless_the_guard_is_off(wanted):
    node = leader()
    refused(node, ConfChangeError, "node_id=", node.raw.propose_conf_change, wanted)
    unguarded = leader(guard_loop=False)
    unguarded.raw.propose_conf_change(wanted)
    assert unguarded.last == node.last + 1


# -- reads


def confirm_read(node, index, context=None):
    context = context or b"%d" % index
    node.raw.read_index(context)
    node.raw.step(Message(MessageType.MsgReadIndexResp, 1, 2, 1, index=index, entries=[Entry(data=context)]))


def lagging(**knobs):
    """A follower with three entries, of which it knows none to be committed."""
    node = host(**knobs)
    node.step(append(1, entries=log_of((1, 1, 1))))
    return node


@MODES
def test_each_read_comes_in_the_ready_after_its_index_is_applied_whatever_the_order_of_the_answers(asynchronous):
    node = lagging(async_storage_writes=asynchronous)
    for index in (3, 1, 2, 0):
        confirm_read(node, index)
    node.take()
    assert not node.raw.has_ready()
    node.settle()
    assert [read.index for read in node.read_states] == [0]
    for commit in (1, 2, 3):
        node.raw.step(heartbeat(1, commit))
        assert node.begin().read_states == (), "it comes with the entry, which is not applied yet"
        assert not node.raw.has_ready()
        node.apply_next() if asynchronous else node.finish()
        assert node.raw.has_ready()
        assert node.take().read_states == (ReadState(commit, b"%d" % commit),)
        node.settle()


def test_without_the_guard_reads_come_at_once_in_the_order_of_their_answers():
    node = lagging(guard_loop=False)
    for index in (3, 1):
        confirm_read(node, index)
    assert [read.index for read in node.take().read_states] == [3, 1]


@MODES
def test_a_snapshot_releases_the_reads_that_it_covers(asynchronous):
    node = lagging(async_storage_writes=asynchronous)
    confirm_read(node, 9)
    confirm_read(node, 10)
    node.step(snapshot(9, 1, 2, 3))
    assert node.read_states == [ReadState(9, b"9")]


@MODES
def test_a_held_read_outlives_its_leader_and_is_answered_under_the_next(asynchronous):
    cluster = Cluster(async_storage_writes=asynchronous)
    cluster.elect(1)
    cluster.loses = lambda m: m.to == 3 and m.type is MessageType.MsgApp
    cluster.propose(1, b"acknowledged")
    cluster[3].raw.read_index(b"read")
    cluster.tick(3)
    assert cluster[3].read_states == []
    cluster.loses, cluster.cut = lambda m: False, {1}
    cluster.tick(60)
    assert [read.context for read in cluster[3].read_states] == [b"read"]
    assert cluster[3].data() == [b"acknowledged"]


def test_a_follower_keeps_no_more_reads_than_the_limit_and_gives_each_one_answer():
    node = lagging(max_pending_reads=3)
    for context in (b"a", b"b"):
        confirm_read(node, 3, context)
    node.raw.read_index(b"unanswered")
    for context in (b"c", b"d"):
        confirm_read(node, 3, context)
    confirm_read(node, 0, b"due")
    node.step(heartbeat(1, 3))
    assert [(read.context, read.reason) for read in node.aborted_reads] == [
        (b"unanswered", ReadDropReason.TOO_MANY),
        (b"d", ReadDropReason.TOO_MANY),
    ]
    assert [read.context for read in node.read_states] == [b"due", b"a", b"b", b"c"]


def test_a_leader_that_applies_slowly_drops_its_own_reads_at_the_limit_but_confirms_those_of_others():
    node = leader(async_storage_writes=True, max_pending_reads=1)
    node.raw.step(acked(1, node.term))
    node.raw.read_index(b"held")
    (_, beat) = [m for m in node.begin().messages if m.type is MessageType.MsgHeartbeat]
    node.raw.step(beat_back(node.term, beat.context))
    with pytest.raises(ReadDroppedError):
        node.raw.read_index(b"one more")
    node.raw.step(Message(MessageType.MsgReadIndex, 1, 2, entries=[Entry(data=b"forwarded")]))
    assert node.raw.status().anomalies.dropped_reads == 0
    node.settle()
    assert node.read_states == [ReadState(1, b"held")]
