"""What `ReadyLoop` asks `Duties.persist` to write, what it copies into the log, and what waits for that."""

from __future__ import annotations

import pytest
from harness import acked, append, config_of, heartbeat, log_of, snapshot_message, storage_of, vote_for, voted
from looped_nodes import MODES, App, DurableApp, Lone, change_at, snapshot_at

from pyraft import Duties, RawNode, ReadyLoop
from raftpb import ConfState, Entry, HardState, Message, MessageType

FOUNDERS = ConfState((1, 2, 3))


class Delegating(App):
    def persist(self, write):
        super().persist(write)


@MODES
@pytest.mark.parametrize("kind", [App, DurableApp, Delegating])
def test_node_that_restarts_from_its_log_does_not_vote_twice_in_a_term(kind: type[App], is_async: bool) -> None:
    lone = Lone(kind(), is_async=is_async)
    lone.take(vote_for(5, (1, 1), from_=2))
    assert (lone.app.sent, lone.log.initial_state()[0]) == ([voted(5, from_=1, to=2)], HardState(5, 2, 1))
    loop, app = ReadyLoop(), kind()
    loop.add(RawNode(lone.node.config), lone.log, app).receive([vote_for(5, (1, 1), from_=3)])
    loop.run()
    assert [(m.type, m.to, m.reject) for m in app.sent] == [(MessageType.MsgVoteResp, 3, True)]
    assert "restore" not in app.calls


@MODES
def test_each_write_has_only_what_is_new_and_a_commit_index_alone_needs_no_sync(is_async: bool) -> None:
    lone = Lone(DurableApp(), is_async=is_async)
    lone.take(heartbeat(2))
    lone.take(append(2, (1, 1), log_of([2], 2)))
    lone.take(heartbeat(2, commit=2))
    lone.take(snapshot_message(2, snapshot_at(10)))
    assert [(w.snapshot, w.entries, w.hard_state, w.must_sync) for w in lone.app.writes] == [
        (None, [], HardState(2, 0, 1), True),
        (None, log_of([2], 2), None, True),
        (None, [], HardState(2, 0, 2), False),
        (snapshot_at(10), [], HardState(2, 0, 10), True),
    ]


def test_asynchronous_write_that_carries_only_a_response_must_be_synced() -> None:
    lone = Lone(DurableApp(), is_async=True)
    lone.take(heartbeat(2))
    lone.take(append(2, (1, 1)))
    write = lone.app.writes[-1]
    assert (write.entries, write.hard_state, write.must_sync) == ([], None, True)
    assert write.responses == [acked(1, 2, from_=1, to=2)]


@MODES
def test_own_log_gets_snapshot_entries_and_hard_state_after_the_write_and_before_any_response(is_async: bool) -> None:
    class OwnLog:
        def __getattr__(self, name):
            def call(*args):
                if name in ("apply_snapshot", "append", "set_hard_state"):
                    app.calls.append((name, *args))
                return method(*args)

            method = getattr(memory, name)
            return call

    def calls_for(*messages):
        app.calls.clear()
        driven.receive(list(messages))
        loop.run()
        return app.calls

    memory, log, loop, app = storage_of(FOUNDERS), OwnLog(), ReadyLoop(), DurableApp()
    driven = loop.add(RawNode(config_of(1, log, async_storage_writes=is_async)), log, app)
    assert calls_for(vote_for(2, (0, 0))) == ["persist", ("set_hard_state", HardState(2, 2, 0)), "send"]
    assert calls_for(append(2, entries=log_of([2]))) == ["persist", ("append", log_of([2])), "send", "change_role"]
    assert calls_for(snapshot_message(2, snapshot_at(10)), append(2, (2, 10), log_of([2], 11))) == [
        "persist",
        ("apply_snapshot", snapshot_at(10)),
        ("append", log_of([2], 11)),
        ("set_hard_state", HardState(2, 2, 10)),
        *(["restore", "send"] if is_async else ["send", "restore"]),
    ]


def test_node_takes_ticks_and_messages_during_a_write_and_handles_each_ready_once_afterwards() -> None:
    lone = Lone(DurableApp())
    lone.app.is_slow = True
    lone.take(snapshot_message(2, snapshot_at(10)))
    lone.loop.tick()
    lone.take(append(2, (2, 10), log_of([2], 11), commit=11))
    assert (lone.app.calls, lone.log.initial_state()[0]) == (["persist"], HardState(1, 0, 1))
    assert (lone.node.export_state().ticks, lone.node.status().last_index) == (1, 11)
    assert (lone.app.writes[0].is_finished, lone.driven.is_active) == (False, False)
    lone.app.is_slow = False
    lone.app.writes[0].finish()
    lone.take()
    assert lone.app.calls == ["persist", "send", "restore", "change_role", "persist", "send", "apply"]
    assert (lone.app.state, lone.log.initial_state()[0]) == ([b"restored", b"11"], HardState(2, 0, 11))


@MODES
@pytest.mark.parametrize("runs", ["c", "c c", "n c", "c n", "nn c c nn c n"])
def test_apply_gets_each_run_of_normal_entries_between_membership_changes(runs: str, is_async: bool) -> None:
    class Noting(App):
        def apply(self, entries):
            batches.append(entries)

        def apply_change(self, entry, conf_state, error):
            assert conf_state == lone.driven.conf_state == lone.node.status().config.conf_state()
            batches.append([entry])

    batches, expected, entries = [], [], []
    for run in runs.split():
        first = len(entries) + 2
        expected.append([change_at(first, f"l{first + 10}")] if run == "c" else log_of([2] * len(run), first))
        entries += expected[-1]
    lone = Lone(Noting(), is_async=is_async)
    lone.take(append(2, (1, 1), entries, commit=entries[-1].index))
    assert (batches, lone.driven.applied) == (expected, entries[-1].index)


def read_at(lone: Lone, *indexes: int) -> None:
    """Start reads, which the leader confirms with these indexes."""
    for index in indexes:
        lone.node.read_index(b"%d" % index)
        lone.node.step(Message(MessageType.MsgReadIndexResp, 1, 2, 2, index=index, entries=[Entry(data=b"%d" % index)]))


@MODES
def test_node_has_advanced_when_its_role_is_reported_and_then_each_read_is_answered_once(is_async: bool) -> None:
    class Looking(DurableApp):
        def change_role(self, soft_state):
            self.calls.append((soft_state.leader, lone.driven.applied, lone.node.status().applied))

    lone = Lone(Looking(), is_async=is_async)
    lone.take(append(1, (1, 1), log_of([1, 1], 2), from_=3))
    lone.app.calls.clear()
    lone.node.step(heartbeat(2, commit=2))
    read_at(lone, 3, 2, 1)
    lone.take()
    first = ["send", "persist"] if is_async else ["persist", "send"]
    assert lone.app.calls == [*first, "apply", (2, 2, 2), "answer_reads", "answer_reads"]  # for 1, then for 2
    lone.take(heartbeat(2, commit=3))
    assert lone.app.reads == [(b"1", 1), (b"2", 1), (b"3", 2)]


@pytest.mark.parametrize("duty", ["channel", "restore", "answer_reads"])
def test_required_callback_that_is_not_defined_raises_once_it_has_work(duty: str) -> None:
    lone = Lone(type("Partial", (App,), {duty: getattr(Duties, duty)})())
    lone.node.step(snapshot_message(2, snapshot_at(10)))
    read_at(lone, 10)
    with pytest.raises(NotImplementedError, match=rf"Partial has no {duty}\(\)"):
        lone.loop.run()
    assert lone.driven.has_failed()


def test_callback_may_be_a_built_in_method() -> None:
    app, applied = App(), []
    app.apply = applied.extend
    Lone(app).take(append(2, (1, 1), log_of([2], 2), commit=2))
    assert applied == log_of([2], 2)
