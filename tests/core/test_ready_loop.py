"""`ReadyLoop`: the order of its callbacks, and its handling of writes, reads, snapshots and failures."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from harness import config_of
from looped_nodes import MODES, App, DurableApp, Group, Lone, OwnStorage

from pyraft import (
    ConfChangeError,
    Duties,
    LogWrite,
    MemoryStorage,
    MisuseError,
    NodeFailedError,
    NullLogger,
    Peer,
    ProgressState,
    RawNode,
    ReadyLoop,
    SnapshotStatus,
    SoftState,
)
from raftpb import ConfChange, ConfChangeType, ConfState, Entry, Message, MessageType, Snapshot
from raftpb.message import SnapshotMetadata


def test_loop_calls_persist_then_send_then_apply_then_change_role() -> None:
    lone = Lone(DurableApp())
    lone.append(b"a", commit=2)
    lone.loop.run()
    assert lone.app.calls == ["persist", "send", "apply", "change_role"]
    assert lone.app.state == [b"a"]
    assert lone.driven.applied == 2
    assert lone.driven.sent == 1


@MODES
def test_application_callbacks_are_called_only_when_they_have_work(is_async: bool) -> None:
    lone = Lone(DurableApp(), is_async=is_async)
    lone.append()
    lone.loop.run()
    lone.app.calls.clear()
    lone.loop.tick()
    lone.loop.run()
    assert lone.app.calls == []
    lone.node.step(Message(MessageType.MsgHeartbeat, 1, 2, 2))
    lone.loop.run()
    assert lone.app.calls == ["send"]


@MODES
def test_every_node_applies_the_proposed_entries_in_order(is_async: bool) -> None:
    group = Group(is_async=is_async)
    group.write(b"a", b"b")
    group.write(b"c")
    assert [app.state for app in group.apps.values()] == [[b"a", b"b", b"c"]] * 3
    assert {driven.applied for driven in group.driven.values()} == {group.logs[1].last_index()}
    assert not group.loop.run()


def test_peer_send_channels_are_cached_until_the_membership_changes() -> None:
    group = Group(3)
    leader = group.apps[1]
    group.write(b"a")
    leader.asked.clear()
    group.write(b"b", b"c")
    assert leader.asked == []
    group.nodes[1].propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddLearnerNode, 4))
    group.loop.run()
    group.write(b"d")
    assert sorted(leader.asked) == [2, 3, 4]


@MODES
def test_missing_apply_callback_raises_not_implemented_error(is_async: bool) -> None:
    class Mute(Duties):
        pass

    log = MemoryStorage()
    node = RawNode(config_of(1, log, async_storage_writes=is_async))
    node.bootstrap([Peer(1)])
    loop = ReadyLoop()
    loop.add(node, log, Mute())
    loop.run()
    node.campaign()
    with pytest.raises(NotImplementedError, match=r"Mute has no apply\(\), and entries are committed"):
        loop.run()


@MODES
def test_unfinished_write_delays_the_append_response_and_apply(is_async: bool) -> None:
    lone = Lone(DurableApp(), is_async=is_async)
    lone.app.is_slow = True
    lone.append(b"a", commit=2)
    lone.loop.run()
    lone.loop.tick()
    lone.loop.run()
    assert set(lone.app.calls) <= {"persist", "change_role"}
    assert lone.log.last_index() == 1
    assert lone.app.writes[0].must_sync
    for write in lone.app.writes:
        write.finish()
    lone.app.is_slow = False
    assert "apply" not in lone.app.calls
    lone.loop.run()
    assert [m.type for m in lone.app.sent] == [MessageType.MsgAppResp]
    assert lone.app.state == [b"a"]
    assert lone.log.last_index() == 2


def test_writes_finished_out_of_order_are_acknowledged_in_order() -> None:
    lone = Lone(DurableApp(), is_async=True)
    lone.app.is_slow = True
    lone.append(b"a")
    lone.loop.run()
    lone.node.step(Message(MessageType.MsgApp, 1, 2, 2, 2, 2, [Entry(index=3, term=2, data=b"b")], commit=1))
    lone.loop.run()
    first, second = lone.app.writes
    second.finish()
    lone.loop.run()
    assert lone.app.sent == []
    first.finish()
    lone.loop.run()
    assert [m.index for m in lone.app.sent] == [2, 3]


def test_finishing_a_log_write_twice_leaves_the_node_idle() -> None:
    lone = Lone(DurableApp())
    lone.append(b"a")
    lone.loop.run()
    lone.app.writes[0].finish()
    assert not lone.driven.is_active


def test_proposals_are_applied_when_the_application_persists_to_its_own_storage() -> None:
    log = MemoryStorage()

    class Own(App):
        def persist(self, write: LogWrite) -> None:
            log.append(write.entries)
            if write.hard_state is not None:
                log.set_hard_state(write.hard_state)
            write.finish()

    node = RawNode(config_of(1, log))
    node.bootstrap([Peer(1)])
    loop, app = ReadyLoop(), Own()
    # The loop is given no log, so the `persist` callback writes to the Storage that the node reads.
    driven = loop.add(node, None, app)
    loop.run()
    node.campaign()
    loop.run()
    node.propose(b"a")
    loop.run()
    assert app.state == [b"a"]
    with pytest.raises(MisuseError, match="does not keep this node's log"):
        driven.make_snapshot(b"")


def test_adding_a_node_with_a_log_of_an_unsupported_type_raises_misuse_error() -> None:
    with pytest.raises(MisuseError, match="pass None, and save in persist"):
        ReadyLoop().add(RawNode(config_of(1, MemoryStorage())), object(), App())


@pytest.mark.parametrize("duty", ["persist", "apply", "restore"])
def test_async_def_callback_raises_misuse_error(duty: str) -> None:
    async def never_run(self, value): ...

    log, loop = MemoryStorage(), ReadyLoop()
    node = RawNode(config_of(1, log))
    snapshot = Snapshot(b"", SnapshotMetadata(ConfState([1, 2]), 5, 1))
    node.step(Message(MessageType.MsgSnap, 1, 2, 1, snapshot=snapshot))

    def run():
        loop.add(node, log, type("Awaiting", (App,), {duty: never_run})())
        loop.run()

    with pytest.raises(MisuseError, match=f"Awaiting.{duty} is `async def`"):
        run()


def test_adding_a_node_without_a_log_or_a_persist_callback_raises_misuse_error() -> None:
    node = RawNode(config_of(1, MemoryStorage()))
    with pytest.raises(MisuseError, match=r"App has no persist\(\), and no log was given"):
        ReadyLoop().add(node, None, App())


@pytest.mark.slow
def test_idle_nodes_are_not_scheduled_when_other_nodes_of_the_loop_tick_or_bootstrap() -> None:
    loop = ReadyLoop()
    logs = [MemoryStorage() for _ in range(5000)]
    nodes = [RawNode(config_of(1, log)) for log in logs]
    driven = [loop.add(node, log, App()) for node, log in zip(nodes, logs, strict=True)]
    assert loop.run() is False
    assert not any(one.is_active for one in driven)
    nodes[7].tick()
    nodes[4321].bootstrap([Peer(1)])
    assert [place for place, one in enumerate(driven) if one.is_active] == [7, 4321]
    assert loop.run() is False
    assert not any(one.is_active for one in driven)
    assert driven[4321].conf_state == ConfState((1,))


def test_loop_run_limited_to_one_ready_replicates_a_proposal_over_several_calls() -> None:
    group = Group()
    group.nodes[1].propose(b"a")
    readies = 1
    while group.loop.run(1):
        readies += 1
    assert [app.state for app in group.apps.values()] == [[b"a"]] * 3
    assert readies > 3


def test_other_nodes_continue_after_a_node_fails_in_apply() -> None:
    class Fragile(App):
        def apply(self, entries: list[Entry]) -> None:
            if entries[-1].data == b"bad":
                raise OSError("the disk is gone")
            super().apply(entries)

    group = Group(kinds={3: Fragile})
    group.nodes[1].propose(b"bad")
    with pytest.raises(OSError, match="the disk is gone"):
        group.loop.run()
    with pytest.raises(NodeFailedError):
        group.nodes[3].propose(b"more")
    del group.nodes[3]
    group.tick(2)
    group.write(b"more")
    assert [group.apps[id].state for id in (1, 2, 3)] == [[b"bad", b"more"], [b"bad", b"more"], []]
    assert group.driven[3].has_failed()


@MODES
def test_proposals_made_inside_the_apply_callback_are_replicated(is_async: bool) -> None:
    class Counting(App):
        def apply(self, entries: list[Entry]) -> None:
            super().apply(entries)
            if 0 < len(self.state) < 5:
                self.nodes[1].propose(b"%d" % len(self.state))

    group = Group(kinds={1: Counting}, is_async=is_async)
    group.write(b"0")
    assert group.apps[2].state == [b"0", b"1", b"2", b"3", b"4"]


def test_running_the_loop_inside_a_callback_raises_misuse_error() -> None:
    caught: list[int] = []

    class Nested(App):
        def apply(self, entries: list[Entry]) -> None:
            if not entries[0].data:
                return
            with pytest.raises(MisuseError, match="inside a callback"):
                group.loop.run()
            with pytest.raises(MisuseError, match="inside a callback"):
                group.driven[2].make_snapshot(b"")
            caught.append(len(entries))

    group = Group(kinds={2: Nested})
    group.write(b"a")
    assert caught == [1]


@MODES
def test_apply_callback_can_remove_its_node_from_the_loop(is_async: bool) -> None:
    class Leaving(App):
        def apply(self, entries: list[Entry]) -> None:
            super().apply(entries)
            if self.state:
                group.loop.remove(group.driven[2])

    group = Group(kinds={2: Leaving}, is_async=is_async)
    group.write(b"a")
    group.write(b"b")
    assert [group.apps[id].state for id in (1, 2, 3)] == [[b"a", b"b"], [b"a"], [b"a", b"b"]]
    with pytest.raises(ValueError, match="not in list"):
        group.loop.remove(group.driven[2])


def test_loop_does_not_handle_the_ready_of_a_removed_node() -> None:
    lone = Lone(App())
    lone.loop.remove(lone.driven)
    lone.append(b"a")
    assert lone.loop.run() is False
    assert lone.app.calls == []
    assert lone.node.ready().entries[0].data == b"a"


@pytest.mark.parametrize("id", [1, 3], ids=["leader", "follower"])
@MODES
def test_read_index_sees_earlier_committed_writes(id: int, is_async: bool) -> None:
    group = Group(is_async=is_async)
    group.nodes[1].propose(b"a")
    group.nodes[id].read_index(b"now")
    group.loop.run()
    group.nodes[id].read_index(b"later")
    group.loop.run()
    assert group.apps[id].reads[-1] == (b"later", 1)
    assert [context for context, _ in group.apps[id].reads] == [b"now", b"later"]


def test_node_keeps_working_after_receive_rejects_a_message() -> None:
    lone = Lone(App())
    hup = Message(MessageType.MsgHup, 1, 2, 1)
    lone.driven.receive([hup, Message(MessageType.MsgProp, 1, 2, 0, entries=[Entry(data=b"nobody leads")])])
    assert lone.loop.run() is False
    assert lone.node.status().anomalies.refused_messages == 1
    with pytest.raises(TypeError):
        lone.driven.receive([b"no message"])  # type: ignore[list-item]
    lone.append(b"a", commit=2)
    lone.loop.run()
    assert lone.app.state == [b"a"]


def test_storage_error_while_stepping_a_message_fails_the_node() -> None:
    storage = OwnStorage()
    node, loop = RawNode(config_of(1, storage)), ReadyLoop()
    driven = loop.add(node, None, DurableApp())
    loop.run()
    storage.is_broken = True
    message = Message(MessageType.MsgApp, 1, 2, 2, 2, 9)  # after an entry that is missing
    driven.receive([message, message])
    with pytest.raises(NodeFailedError, match="the disk is gone"):
        loop.run()
    driven.receive([message])
    assert loop.run() is False


@pytest.mark.parametrize("guard_loop", [True, False])
def test_a_read_waits_until_its_index_is_applied(guard_loop: bool) -> None:
    lone = Lone(App(), guard_loop=guard_loop)
    lone.append(b"a")
    lone.loop.run()
    lone.node.read_index(b"early")
    lone.loop.run()
    lone.node.step(Message(MessageType.MsgReadIndexResp, 1, 2, 2, 0, 2, [Entry(data=b"early")]))
    lone.loop.run()
    assert lone.app.reads == []
    lone.node.step(Message(MessageType.MsgHeartbeat, 1, 2, 2, commit=2))
    lone.loop.run()
    assert lone.app.reads == [(b"early", 1)]


@pytest.mark.parametrize("guard_loop", [True, False])
def test_read_waiting_for_a_snapshot_is_answered_once_the_snapshot_is_durable(guard_loop: bool) -> None:
    """A follower's read waits for an index that a snapshot covers. It must be answered as soon as the snapshot is
    written, because the next Ready may come much later.
    """
    lone = Lone(DurableApp(), is_async=True, guard_loop=guard_loop)
    lone.append()
    lone.loop.run()
    lone.node.read_index(b"read")
    lone.loop.run()
    snapshot = Snapshot(b"a b", SnapshotMetadata(ConfState((1, 2, 3)), 10, 2))
    lone.node.step(Message(MessageType.MsgSnap, 1, 2, 2, snapshot=snapshot))
    lone.node.step(Message(MessageType.MsgReadIndexResp, 1, 2, 2, index=10, entries=[Entry(data=b"read")]))
    lone.app.is_slow = True
    lone.loop.run()
    assert lone.app.reads == []
    lone.app.writes[-1].finish()
    lone.loop.run()
    assert lone.app.reads == [(b"read", 2)]


def test_aborted_reads_are_reported_to_the_application() -> None:
    group = Group()
    group.apps[1].nodes = {}
    group.nodes[1].read_index(b"lost")
    group.loop.run()
    group.nodes[1].step(Message(MessageType.MsgHeartbeat, 1, 2, 9))
    group.loop.run()
    assert [read.context for read in group.apps[1].aborted] == [b"lost"]


@MODES
def test_conf_changes_are_applied_in_log_order_with_normal_entries(is_async: bool) -> None:
    group = Group(is_async=is_async)
    group.nodes[1].propose(b"a")
    group.nodes[1].propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddLearnerNode, 4))
    group.write(b"b")
    for app, driven in zip(group.apps.values(), group.driven.values(), strict=True):
        assert app.state == [b"a", b"b"]
        assert driven.conf_state == ConfState((1, 2, 3), learners=(4,))
        assert app.changes[-1] == (driven.applied - 1, driven.conf_state, None)
    assert group.nodes[1].status().progress.keys() == {1, 2, 3, 4}


def test_invalid_conf_change_is_skipped_and_its_error_reported() -> None:
    group = Group(1, disable_conf_change_validation=True)
    group.nodes[1].propose_conf_change(ConfChange(ConfChangeType.ConfChangeRemoveNode, 1))
    group.write(b"a")
    index, conf_state, error = group.apps[1].changes[-1]
    assert (index, conf_state) == (group.driven[1].applied - 1, ConfState((1,)))
    assert isinstance(error, ConfChangeError)
    assert group.apps[1].state == [b"a"]


def test_conf_change_rejected_by_the_application_leaves_the_voters_unchanged() -> None:
    class Strict(App):
        def allows_change(self, entry: Entry) -> bool:
            return entry.index <= 3

    group = Group(kinds=dict.fromkeys((1, 2, 3), Strict))
    group.nodes[1].propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddNode, 4))
    group.loop.run()
    assert {driven.conf_state.voters for driven in group.driven.values()} == {(1, 2, 3)}
    assert len(group.apps[1].changes) == 3


def test_refused_conf_changes_are_reported_to_the_application() -> None:
    group = Group()
    for id in (4, 5):
        group.nodes[1].propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddLearnerNode, id))
    group.loop.run()
    assert [one.index for one in group.apps[1].refused] == [group.driven[1].applied]


@MODES
def test_lagging_follower_catches_up_from_a_snapshot(is_async: bool) -> None:
    group = Group(kinds={3: DurableApp}, is_async=is_async)
    away = group.nodes.pop(3)
    group.write(b"a", b"b")
    snapshot = group.driven[1].make_snapshot(b" ".join(group.apps[1].state))
    assert snapshot.metadata.index == group.driven[1].applied == group.logs[1].first_index() - 1
    group.nodes[3] = away
    group.tick(4)
    group.write(b"c")
    calls = group.apps[3].calls
    assert calls[calls.index("restore") - 1] in {"persist", "send"}
    assert group.apps[3].state == [b"a", b"b", b"c"]
    assert group.driven[3].applied == group.driven[1].applied


@pytest.mark.parametrize("view", [lambda state: state, memoryview], ids=["bytearray", "memoryview"])
def test_mutating_the_buffer_passed_to_make_snapshot_does_not_change_a_custom_logs_snapshot(view) -> None:
    class OwnLog:
        def __getattr__(self, name):
            return getattr(memory, name)

        def create_snapshot(self, index, conf_state, data):
            return Snapshot(data, SnapshotMetadata(conf_state, index, 1))

    memory, state = MemoryStorage(), bytearray(b"old")
    log = OwnLog()
    snapshot = ReadyLoop().add(RawNode(config_of(1, log)), log, App()).make_snapshot(view(state))
    state[:] = b"new"
    assert snapshot.data == b"old"


def test_sending_a_snapshot_opens_no_second_channel_to_the_peer() -> None:
    """`ReadyLoop` asks the application once per peer for a function that sends messages to that peer. When a lagging
    peer later needs a snapshot, the loop must reuse that function. Asking again could open a second connection, which
    would reorder messages.
    """
    group = Group()
    away = group.nodes.pop(3)
    group.write(b"a")
    group.driven[1].make_snapshot(b"a")
    group.nodes[3] = away
    group.apps[1].asked.clear()
    group.tick(6)
    assert group.apps[3].state == [b"a"]
    assert group.apps[1].asked == []


def test_a_lost_snapshot_is_sent_again() -> None:
    class Careless(App):
        lost = 0

        def send_snapshot(self, message: Message) -> bool | None:
            self.lost += 1
            return False if self.lost == 1 else super().send_snapshot(message)

    group = Group(kinds={1: Careless})
    away = group.nodes.pop(3)
    group.write(b"a")
    group.driven[1].make_snapshot(b"a")
    group.nodes[3] = away
    group.tick(6)
    assert group.apps[3].state == [b"a"]


def test_snapshot_in_flight_is_resent_only_after_a_reported_failure() -> None:
    class Patient(App):
        def send_snapshot(self, message: Message) -> bool | None:
            self.calls.append("send_snapshot")
            return None

    group = Group(kinds={1: Patient})
    away = group.nodes.pop(3)
    group.write(b"a")
    group.driven[1].make_snapshot(b"a")
    group.nodes[3] = away
    group.tick(6)
    assert group.apps[1].calls.count("send_snapshot") == 1
    assert group.nodes[1].status().progress[3].state is ProgressState.StateSnapshot
    group.nodes[1].report_snapshot(3, SnapshotStatus.SnapshotFailure)
    group.tick(3)
    assert group.apps[1].calls.count("send_snapshot") == 2


def test_wants_snapshot_is_set_while_the_leaders_snapshot_does_not_list_a_new_member() -> None:
    group = Group()
    group.write(b"a")
    group.driven[1].make_snapshot(b"a")
    group.add(4, App())
    group.nodes[1].propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddLearnerNode, 4))
    group.tick(4)
    assert group.apps[4].state == []
    assert group.driven[1].wants_snapshot
    group.driven[1].make_snapshot(b"a")
    assert not group.driven[1].wants_snapshot
    group.tick(4)
    assert group.apps[4].state == [b"a"]


def test_make_snapshot_keeps_the_requested_number_of_entries() -> None:
    group = Group()
    group.write(b"a", b"b", b"c")
    last = group.driven[1].applied
    group.driven[1].make_snapshot(b"", keep=2)
    assert group.logs[1].first_index() == last - 1
    group.write(b"d")
    group.driven[1].make_snapshot(b"", keep=100)
    assert group.logs[1].first_index() == last - 1
    with pytest.raises(ValueError, match="keep is -1"):
        group.driven[1].make_snapshot(b"", keep=-1)


class Choosy(DurableApp):
    """Knows the members of its group."""

    def channel(self, to: int) -> Callable[[list[Message]], object] | None:
        return super().channel(to) if to in (2, 3) else None


def test_response_to_a_peer_without_a_channel_is_dropped() -> None:
    lone = Lone(Choosy())
    lone.append(b"a")
    # Node 99 stands for a removed node that does not know of its removal.
    lone.driven.receive([Message(MessageType.MsgPreVote, 1, 99, 1, 1, 1)])
    lone.loop.run()
    assert {m.to for m in lone.app.sent} == {2}


def test_error_while_sending_after_a_write_fails_the_node() -> None:
    class Broken(DurableApp):
        def channel(self, to: int) -> Callable[[list[Message]], object]:
            raise OSError("no network")

    lone = Lone(Broken(), is_async=True)
    lone.app.is_slow = True
    lone.append(b"a")
    lone.loop.run()
    # The node is idle when its write finishes, so the send raises outside any call to the node.
    lone.app.writes[-1].finish()
    with pytest.raises(OSError, match="no network"):
        lone.loop.run()
    with pytest.raises(NodeFailedError):
        lone.node.propose(b"x")


def test_a_node_that_has_failed_sends_nothing_when_its_write_ends() -> None:
    app, storage = DurableApp(), OwnStorage()
    node, loop = RawNode(config_of(1, storage, async_storage_writes=True)), ReadyLoop()
    driven = loop.add(node, None, app)
    loop.run()
    app.is_slow = True
    driven.receive([Message(MessageType.MsgApp, 1, 2, 2, 1, 1, [Entry(index=2, term=2)])])
    loop.run()
    storage.is_broken = True
    driven.receive([Message(MessageType.MsgApp, 1, 2, 2, 2, 9)])
    app.sent.clear()
    app.writes[-1].finish()
    with pytest.raises(NodeFailedError):
        loop.run()
    assert app.sent == []


def test_entries_are_applied_in_the_same_loop_run_if_a_callback_finishes_their_log_write() -> None:
    class Late(DurableApp):
        def change_role(self, soft_state: SoftState) -> None:
            for write in self.writes:
                write.finish()

    lone = Lone(Late(), is_async=True)
    lone.app.is_slow = True
    lone.append(b"a", commit=2)
    lone.loop.run()
    assert lone.app.state == [b"a"]


class FullDisk(NullLogger):
    """Cannot write what a node logs when its election begins."""

    def info(self, msg: str, /, *args: object) -> None:
        if "pre-candidate" in msg:
            raise OSError("the disk is full")


def test_other_nodes_keep_ticking_after_a_node_fails_in_tick() -> None:
    loop = ReadyLoop()
    loop.add(RawNode(config_of(1, OwnStorage(), logger=FullDisk())), None, DurableApp())
    other = MemoryStorage()
    other.apply_snapshot(Snapshot(b"", SnapshotMetadata(ConfState((1, 2, 3)), 1, 1)))
    healthy = loop.add(RawNode(config_of(2, other)), other, App())
    loop.run()
    for _ in range(20):
        loop.tick()
    assert healthy.node.export_state().ticks == 20
    # An error during `ReadyLoop.tick` is raised by the next `run`.
    with pytest.raises(NodeFailedError, match="the disk is full"):
        loop.run()
