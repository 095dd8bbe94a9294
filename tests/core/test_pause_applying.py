"""`pause_applying` and `resume_applying`: a node keeps replicating while paused, and applies the backlog later."""

from __future__ import annotations

import pytest
from looped_nodes import MODES, DurableApp, Group, Lone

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


@pytest.mark.parametrize(("joins", "calls"), [(False, 3), (True, 1)])
def test_joins_batches_option_delivers_all_entries_committed_during_a_pause_in_one_apply_call(
    joins: bool, calls: int
) -> None:
    group = Group(is_async=True)
    driven, app = group.driven[2], group.apps[2]
    driven.joins_batches = joins
    driven.pause_applying()
    for data in (b"a", b"b", b"c"):
        group.write(data)
    app.calls.clear()
    driven.resume_applying()
    group.loop.run()
    assert (app.state, app.calls.count("apply")) == ([b"a", b"b", b"c"], calls)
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
def test_snapshot_is_not_written_or_restored_while_applying_is_paused(is_async: bool) -> None:
    """A snapshot arrives while earlier committed entries are held back by `pause_applying`. Those entries must be
    applied before the snapshot is restored, so the snapshot has to wait too.
    """
    lone = Lone(DurableApp(), is_async=is_async)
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


def test_snapshot_write_waits_for_the_rest_of_a_partly_applied_batch() -> None:
    class OneAtATime(DurableApp):
        def apply(self, entries):
            super().apply(entries[:1])
            lone.driven.stop_applying_at(entries[0].index)

        def persist(self, write):
            if write.snapshot is not None:  # which may be where its installation begins
                state_at_the_write.extend(self.state)
            super().persist(write)

    state_at_the_write: list[bytes] = []
    lone = Lone(OneAtATime(), is_async=True)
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
