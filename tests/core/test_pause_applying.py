"""`pause_applying` and `resume_applying`: a node keeps replicating while paused, and applies the backlog later."""

from __future__ import annotations

import pytest
from harness import append, config_of, heartbeat, log_of, snapshot_message, storage_of
from looped_nodes import MODES, App, DurableApp, Group, Lone, change_at, snapshot_at

from pyraft import Config, Duties, MemoryStorage, MisuseError, Peer, RawNode, ReadyLoop
from raftpb import ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState, Message, MessageType, Snapshot
from raftpb.message import SnapshotMetadata


def test_paused_follower_keeps_appending_and_applies_after_resume() -> None:
    group = Group(is_async=True)
    group.driven[2].pause_applying()
    group.write(b"a")
    group.nodes[2].read_index(b"read")
    group.write(b"b")
    group.tick(3)
    assert group.logs[2].last_index() == group.logs[1].last_index()
    assert (group.apps[1].state, group.apps[2].state, group.apps[2].reads) == ([b"a", b"b"], [], [])
    group.driven[2].resume_applying()
    group.loop.run()
    assert (group.apps[2].state, group.apps[2].reads) == ([b"a", b"b"], [(b"read", 2)])
    assert group.driven[2].applied == group.driven[1].applied


@MODES
def test_resume_applying_answers_a_waiting_read_on_an_idle_node(is_async: bool) -> None:
    group = Group(1, is_async=is_async)
    group.driven[1].pause_applying()
    group.nodes[1].read_index(b"read")
    group.loop.run()
    assert group.apps[1].reads == []
    group.driven[1].resume_applying()
    group.loop.run()
    assert group.apps[1].reads == [(b"read", 0)]


@pytest.mark.parametrize("batches", [[b"a", b"b"], [b"a", b"b", b"c"]], ids=len)
@pytest.mark.parametrize("joins", [False, True])
def test_joins_batches_option_delivers_all_entries_committed_during_a_pause_in_one_apply_call(
    joins: bool, batches: list[bytes]
) -> None:
    group = Group(is_async=True)
    driven, app = group.driven[2], group.apps[2]
    if joins:
        driven.joins_batches = True
    driven.pause_applying()
    for data in batches:
        group.write(data)
    app.calls.clear()
    driven.resume_applying()
    group.loop.run()
    assert (app.state, app.calls.count("apply")) == (batches, 1 if joins else len(batches))
    assert group.nodes[2].status().applied == driven.applied == group.driven[1].applied


def test_resume_applying_answers_waiting_reads_before_applying_further_entries() -> None:
    """After `resume_applying`, waiting reads are answered before further entries are applied. Otherwise an application
    that calls `pause_applying` in each `apply` callback would starve its reads.
    """
    group = Group(is_async=True)
    group.driven[2].pause_applying()
    group.nodes[2].read_index(b"early")
    group.loop.run()
    group.write(b"a")
    group.nodes[2].read_index(b"late")
    group.loop.run()
    group.driven[2].resume_applying()
    group.loop.run()
    assert group.apps[2].reads == [(b"early", 0), (b"late", 1)]


def test_pause_applying_delays_log_writes_when_storage_writes_are_synchronous() -> None:
    lone = Lone(DurableApp())
    lone.driven.pause_applying()
    lone.append(b"a", commit=2)
    lone.loop.run()
    assert lone.app.calls == []
    lone.driven.resume_applying()
    lone.loop.run()
    assert lone.app.state == [b"a"]


@MODES
@pytest.mark.parametrize("guard_ready", [True, False])
def test_snapshot_is_not_written_or_restored_while_applying_is_paused(is_async: bool, guard_ready: bool) -> None:
    """A snapshot arrives while earlier committed entries are held back by `pause_applying`. Those entries must be
    applied before the snapshot is restored, so the snapshot has to wait too.
    """
    lone = Lone(DurableApp(), is_async=is_async, guard_ready=guard_ready)
    lone.app.is_slow = not is_async
    lone.append(b"a", commit=2)
    if not is_async:
        lone.loop.run()  # the write is under way when the state is to rest
    lone.driven.pause_applying()
    lone.loop.run()
    snapshot = Snapshot(b"a b c", SnapshotMetadata(ConfState((1, 2, 3)), 10, 2))
    lone.node.step(Message(MessageType.MsgSnap, 1, 2, 2, snapshot=snapshot))
    for write in lone.app.writes:
        write.finish()
    lone.app.is_slow = False
    lone.loop.run()
    assert not {"apply", "restore"} & set(lone.app.calls)
    assert not any(write.snapshot for write in lone.app.writes)  # which may be where its installation begins
    lone.driven.resume_applying()
    lone.loop.run()
    assert [call for call in lone.app.calls if call in ("apply", "restore")] == ["apply", "restore"]
    assert lone.app.state == [b"a", b"b", b"c"]


@pytest.mark.parametrize("guard_ready", [True, False])
def test_snapshot_write_waits_for_the_rest_of_a_partly_applied_batch(guard_ready: bool) -> None:
    class OneAtATime(DurableApp):
        def apply(self, entries):
            super().apply(entries[:1])
            lone.driven.stop_applying_at(entries[0].index)

        def persist(self, write):
            if write.snapshot is not None:  # which may be where its installation begins
                state_at_the_write.extend(self.state)
            super().persist(write)

    state_at_the_write: list[bytes] = []
    lone = Lone(OneAtATime(), is_async=True, guard_ready=guard_ready)
    lone.append(b"a", b"b", b"c", b"d", commit=5)
    while not lone.app.state:
        lone.loop.run(1)
    snapshot = Snapshot(b"a b c d e", SnapshotMetadata(ConfState((1, 2, 3)), 10, 2))
    lone.node.step(Message(MessageType.MsgSnap, 1, 2, 2, snapshot=snapshot))
    lone.loop.run()
    assert state_at_the_write == [b"a", b"b", b"c", b"d"]
    assert lone.app.state == [b"a", b"b", b"c", b"d", b"e"]


def test_rest_of_a_batch_is_redelivered_in_order_when_the_application_stops_midway() -> None:
    class OneAtATime(Duties):
        def apply(self, entries):
            applied.append(entries[0].index)
            driven.stop_applying_at(entries[0].index)

        def apply_change(self, entry, conf_state, error):
            applied.append(entry.index)

    applied: list[int] = []
    loop, log = ReadyLoop(), MemoryStorage()
    node = RawNode(Config(id=1, storage=log, async_storage_writes=True))
    node.bootstrap([Peer(1)])
    driven = loop.add(node, log, OneAtATime())
    loop.run()
    node.campaign()
    loop.run()
    for _ in range(5):
        node.propose(b"x")
    node.propose_conf_change(ConfChangeV2((ConfChangeSingle(ConfChangeType.ConfChangeAddLearnerNode, 1),)))
    node.propose(b"y")
    count = len(applied)
    while loop.run(1):
        assert len(applied) <= count + 2
        assert node.status().applied <= driven.applied == applied[-1]
        count = len(applied)
    assert applied == list(range(1, 10))
    assert node.status().applied == driven.applied == 9
    with pytest.raises(MisuseError):
        driven.stop_applying_at(10)


def test_paused_node_acknowledges_entries_when_their_write_finishes_but_holds_back_a_written_snapshot() -> None:
    lone = Lone(DurableApp(), is_async=True)
    lone.app.is_slow = True
    lone.take(append(2, (1, 1), log_of([2], 2)))
    assert lone.driven.has_snapshot_to_restore is False
    lone.take(snapshot_message(2, snapshot_at(10)))
    lone.driven.pause_applying()
    for write in lone.app.writes:
        write.finish()
    lone.take()
    assert ([m.index for m in lone.app.sent], lone.app.state) == ([2], [])
    assert (lone.driven.is_paused, lone.driven.has_snapshot_to_restore) == (True, True)
    lone.driven.resume_applying()
    lone.take()
    assert ([m.index for m in lone.app.sent], lone.app.state) == ([2, 10], [b"restored"])
    assert (lone.driven.is_paused, lone.driven.has_snapshot_to_restore) == (False, False)


@pytest.mark.parametrize("is_paused", [False, True], ids=["a snapshot", "entries in a pause"])
def test_write_that_a_later_callback_finishes_is_acknowledged_in_the_same_run(is_paused: bool) -> None:
    class Late(DurableApp):
        def change_role(self, soft_state):
            self.writes[0].finish()

    lone = Lone(Late(), is_async=True)
    lone.app.is_slow = True
    if is_paused:
        lone.driven.pause_applying()
    lone.take(append(2, (1, 1), log_of([2], 2)) if is_paused else snapshot_message(2, snapshot_at(2)))
    assert [(m.type, m.index) for m in lone.app.sent] == [(MessageType.MsgAppResp, 2)]


@MODES
def test_pause_from_a_callback_begins_with_the_next_ready(is_async: bool) -> None:
    class Pausing(App):
        def apply(self, entries):
            super().apply(entries)
            lone.driven.pause_applying()

    lone = Lone(Pausing(), is_async=is_async)
    lone.take(append(2, (1, 1), [*log_of([2], 2), change_at(3, "l4"), *log_of([2, 2], 4)], commit=4))
    lone.take(heartbeat(2, commit=5))
    assert (lone.app.state, lone.driven.applied) == ([b"2", b"4"], 4)


class Stepwise(App):
    """Applies one entry in each call, for a follower that has stored `entries` from index 1 on."""

    def __init__(self, entries) -> None:
        super().__init__()
        self.offered: list[list[int]] = []
        self.loop, log = ReadyLoop(), storage_of(ConfState((1, 2, 3)))
        self.driven = self.loop.add(RawNode(config_of(1, log, async_storage_writes=True)), log, self)
        self.driven.receive([append(2, entries=entries)])
        self.loop.run()
        self.calls.clear()

    def apply(self, entries):
        self.offered.append([entry.index for entry in entries])
        super().apply(entries[:1])
        self.driven.stop_applying_at(entries[0].index)


def test_each_part_of_a_batch_counts_as_one_ready_and_the_node_learns_only_of_the_whole() -> None:
    app = Stepwise(log_of([2] * 9))
    app.driven.receive([heartbeat(2, commit=9)])
    for most, applied in (1, 1), (1, 2), (2, 4), (3, 7):
        assert app.loop.run(most) is True
        assert (app.driven.applied, app.driven.node.status().applied) == (applied, 0)
    assert app.loop.run() is False
    assert (app.driven.applied, app.driven.node.status().applied) == (9, 9)
    assert app.offered == [list(range(first, 10)) for first in range(1, 10)]


def test_messages_are_answered_between_the_parts_of_a_batch_and_a_membership_change_waits_for_its_turn() -> None:
    app = Stepwise([*log_of([2, 2, 2]), change_at(4, "l4"), *log_of([2], 5)])
    for most in (1, 100):
        app.driven.receive([heartbeat(2, commit=5)])
        app.loop.run(most)
    assert app.calls == ["send", "apply", "apply", "send", "apply", "apply_change", "apply"]
    assert app.offered == [[1, 2, 3], [2, 3], [3], [5]]


def test_stopping_at_the_last_entry_of_a_batch_does_not_hold_up_a_later_snapshot() -> None:
    app = Stepwise(log_of([2]))
    for m in heartbeat(2, commit=1), snapshot_message(2, snapshot_at(10)):
        app.driven.receive([m])
        app.loop.run()
    assert (app.offered, app.state) == ([[1]], [b"restored"])


def test_stop_applying_at_refuses_zero_and_an_index_below_the_applied_one_but_accepts_no_progress() -> None:
    class Hesitant(Stepwise):
        def apply(self, entries):
            for index in {0, max(self.driven.applied - 1, 0)}:
                with pytest.raises(ValueError, match=f"index is {index};"):
                    self.driven.stop_applying_at(index)
            super().apply(entries)
            if len(self.offered) == 3:
                self.driven.stop_applying_at(self.driven.applied)

    app = Hesitant(log_of([2, 2, 2]))
    app.driven.receive([heartbeat(2, commit=3)])
    app.loop.run()
    assert app.offered == [[1, 2, 3], [2, 3], [3], [3]]


def test_stop_applying_at_needs_asynchronous_writes() -> None:
    class Stopping(App):
        def apply(self, entries):
            lone.driven.stop_applying_at(2)

    lone = Lone(Stopping())
    lone.append(b"a", b"b", commit=3)
    with pytest.raises(MisuseError, match="async_storage_writes"):
        lone.loop.run()


def test_readys_before_a_partial_batch_count_towards_the_limit_and_newer_entries_do_not_hasten_its_rest() -> None:
    app = Stepwise([])
    app.driven.receive([append(2, entries=log_of([2] * 5), commit=4)])
    app.loop.run(2)  # one Ready to store the entries, and one to apply them
    assert app.offered == [[1, 2, 3, 4]]
    app.driven.receive([heartbeat(2, commit=5)])
    app.loop.run(1)
    assert app.offered[1:] == [[2, 3, 4]]
    app.loop.run()
    assert app.offered[2:] == [[3, 4], [4], [5]]


def test_resuming_from_a_callback_applies_the_backlog_in_the_same_run_and_counts_as_no_ready() -> None:
    class Resuming(DurableApp):
        def channel(self, to):
            return lambda messages: self.is_slow and lone.driven.resume_applying()

    lone = Lone(Resuming(), is_async=True)
    lone.driven.pause_applying()
    lone.take(append(2, (1, 1), log_of([2], 2), commit=2))
    lone.app.is_slow = True
    lone.take(append(2, (2, 2), log_of([2], 3)))
    lone.app.writes[-1].finish()
    assert lone.app.state == []
    assert (lone.loop.run(1), lone.app.state) == (False, [b"2"])
