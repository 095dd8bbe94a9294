"""Each check of safety fails a run of `sim-loop` that has a mistake in its program."""

import asyncio
import logging
import sys
from functools import partial
from unittest.mock import patch

import pytest
from loop_programs import HAND_WRITTEN, HandWritten, LogFile, OwnIo, Streams
from mistake_tables import altered, assert_found, finds, instead_of, nothing

from pyraft import RawNode, Ready
from pyraft.io import SqliteStorage, Transport
from raftpb import ConfChange, ConfChangeType, ConfState, HardState, MessageType, Snapshot, SnapshotMetadata
from rafttest.linearizability import KeyValue
from rafttest.loop_sim import run
from rafttest.loop_sim.options import FAULT_NAMES
from rafttest.virtual.process import PROCESS

pytestmark = pytest.mark.slow


@instead_of(HandWritten, "create_node")
def founds_alone(_, create, place, storage):
    with patch.object(HAND_WRITTEN, "INITIAL_MEMBERS", [place.id]):
        return create(place, storage)


@instead_of(HandWritten, "create_node")
def starts_from_a_snapshot_of_itself(_, create, place, storage):
    snapshot = Snapshot(b"", SnapshotMetadata(ConfState([place.id]), index=100 * place.id, term=1))
    if place.is_first_start:
        storage.save(Ready(snapshot=snapshot, hard_state=HardState(1, 0, 100 * place.id), must_sync=True))
    return create(place, storage)


@instead_of(HAND_WRITTEN.Replica, "apply_entry")
def adds_its_own_learner(replica, apply, entry):
    """The core counts the calls, but cannot know that the last initial member was replaced by a learner."""
    if entry.index == 3:
        replica.node.apply_conf_change(ConfChange(ConfChangeType.ConfChangeAddLearnerNode, 5 + replica.node.config.id))
    else:
        apply(entry)


@instead_of(HAND_WRITTEN.Replica, "apply_entry")
def stores_its_id(replica, apply, entry):
    apply(entry)
    replica.state["id"] = replica.node.config.id
    replica.index = entry.index


class ReportsApplied(HandWritten):
    def applied(self, replica):
        return getattr(replica, "index", 0)


class WrongAfterRestart(HAND_WRITTEN.Replica):
    """Its state is right again as soon as it applies an entry or receives a snapshot."""

    def restore(self, snapshot):
        is_restart = not self.state and snapshot.data and self.node.basic_status().applied == snapshot.metadata.index
        super().restore(snapshot)
        if is_restart:
            self.state["stray"] = 1

    def apply_entry(self, entry):
        self.state.pop("stray", None)
        super().apply_entry(entry)


def does_not_sync(when):
    return instead_of(SqliteStorage, "save")(lambda _, save, ready: save(altered(ready, when, must_sync=False)))


def grants_vote(ready):
    return any(m.type is MessageType.MsgVoteResp and not m.reject for m in ready.messages)


@instead_of(Transport, "save_and_send")
def asks_for_votes_first(transport, save_and_send, ready):
    transport.send([m for m in ready.messages if m.type is MessageType.MsgVote])
    return save_and_send(ready)


@instead_of(LogFile, "save")
def saves_no_vote(_, save, ready):
    save(altered(ready, hard_state=altered(ready.hard_state, vote=0)))


@instead_of(Streams, "send")
def changes_messages(_, send, messages):
    send([altered(m, context=b"other") for m in messages])


@instead_of(LogFile, "load")
def node_1_loads_one_write(_, load):
    return load()[:1] if PROCESS.get().machine == 1 else load()


def answers_heartbeats_with(**fields):
    @instead_of(RawNode, "ready")
    def mistake(_, make_ready):
        ready = make_ready()
        messages = [altered(m, lambda m: m.type is MessageType.MsgHeartbeatResp, **fields) for m in ready.messages]
        return altered(ready, messages=messages)

    return mistake


def calls_soon(*call, **options):
    @instead_of(HAND_WRITTEN.Replica, "run")
    async def mistake(_, run_loop):
        asyncio.get_running_loop().call_soon(partial(*call, **options))
        await run_loop()

    return mistake


@instead_of(HandWritten, "execute")
def reads_another_key(_, execute, replica, line):
    return execute(replica, line.replace("get a", "get b"))


class Refusing(HandWritten):
    def has_no_effect(self, error):
        return True


async def refuse(*_):
    raise TimeoutError


votes_again = answers_heartbeats_with(type=MessageType.MsgVoteResp, to=lambda m: min({1, 2, 3} - {m.to, m.from_}))
acknowledges_too_much = answers_heartbeats_with(type=MessageType.MsgAppResp, index=99)

MISTAKES = [
    finds("one-leader: .* both lead in term", starts_from_a_snapshot_of_itself),
    finds("equal-logs: .* a different one there", founds_alone),
    finds("equal-members: .* the learners .* A snapshot must have the members", adds_its_own_learner),
    finds("equal-states: .* define Program.applied", stores_its_id),
    finds("equal-states: .* complete copy of it.\n", stores_its_id, program=ReportsApplied),
    finds("equal-states: .*stray.*restarted from", patch.object(HandWritten, "replica", WrongAfterRestart), seconds=2),
    finds("saved-first: .* grants its vote", does_not_sync(grants_vote)),
    finds("saved-first: .* asks for a vote in term", asks_for_votes_first),
    finds("saved-first: .* acknowledges entry", does_not_sync(lambda ready: not ready.hard_state)),
    finds("saved-first: .* has called advance", does_not_sync(lambda ready: ready.entries), size=1),
    finds("(saved-first|votes): .* acknowledged entry .* has restarted", node_1_loads_one_write, program=OwnIo),
    finds("saved-first: .* applied entry .* has restarted", node_1_loads_one_write, program=OwnIo, size=1),
    finds("saved-first: .* acknowledged entry 99", acknowledges_too_much, program=OwnIo, without=FAULT_NAMES),
    finds("votes: .* has voted for", saves_no_vote, program=OwnIo),
    finds("votes: .* two candidates", votes_again, program=OwnIo),
    finds("unchanged-messages: .* no node has sent", changes_messages, program=OwnIo),
    finds("linearizable: .*Get", reads_another_key),
    finds("progress: .* there is no leader", patch.object(Streams, "send", nothing), program=OwnIo),
    finds("progress: .* still fail .TimeoutError", patch.object(HandWritten, "call", refuse), size=1),
    finds("progress: .* every call is refused", patch.object(Refusing, "call", refuse), program=Refusing, size=1),
    finds("no-exception: .*ZeroDivisionError", patch.object(HandWritten, "make_call", lambda *_: 1 / 0)),
    finds("no-exception: .*KeyError", patch.object(KeyValue, "step", lambda *_: {}["model"]), size=1),
    finds("no-exception: .*IndexError", patch.object(OwnIo, "state", lambda *_: [].pop()), program=OwnIo),
    finds(
        "no-exception: .*SystemExit.*at the start",
        patch.object(HandWritten, "start", lambda *_: sys.exit("at the start")),
    ),
    finds(r"no-exception: .*: who is there\?\n", calls_soon(sys.exit, "who is there?")),
    finds("no-exception: .*SystemExit.*in a callback", calls_soon(sys.exit, "in a callback")),
    finds("no-exception: .*EOFError", calls_soon(logging.getLogger("pyraft.io").error, "failed", exc_info=EOFError())),
]


def run_seed(seed, program=HandWritten, size=3, seconds=0, without=()):
    without = ["last-lag", "last-member", *without]
    with patch.object(HAND_WRITTEN, "INITIAL_MEMBERS", list(range(1, size + 1))):
        return run(seed, program=program(), size=size, seconds=seconds, without=without, pages=None)


@pytest.mark.parametrize(("text", "mistake", "options"), MISTAKES)
def test_run_with_a_mistake_fails_with_the_text_of_its_check(text, mistake, options):
    with mistake:
        assert_found(text, partial(run_seed, **options))
