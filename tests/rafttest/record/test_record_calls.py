"""The recorder's table of calls covers every node method, and each call round-trips through its encoding."""

from __future__ import annotations

import inspect

import pytest

from pyraft import NodeLike, Peer, RawNode, SnapshotStatus, Storage
from raftpb.confchange import ConfChange
from raftpb.enums import ADD_NODE, ENTRY_NORMAL, MSG_APP_RESP
from raftpb.message import Entry, Message, Snapshot
from rafttest.record import calls
from rafttest.record.calls import CALLS, NOT_RECORDED, QUESTIONS, Call, Question
from rafttest.record.format import RecordKind
from rafttest.record.values import Cursor

ARGUMENTS: dict[str, tuple[object, ...]] = {
    "tick": (3,),
    "step": (Message(MSG_APP_RESP, 1, 2, 3),),
    "step_storage": (Message(MSG_APP_RESP, 1, 2, 3),),
    "propose": (b"data",),
    "propose_conf_change": (ConfChange(ADD_NODE, 4),),
    "apply_conf_change": (None,),
    "read_index": (b"context",),
    "transfer_leader": (-1,),
    "report_unreachable": (2,),
    "report_snapshot": (2, SnapshotStatus.SnapshotFailure),
    "bootstrap": ((Peer(1), Peer(2, b"there")),),
}
"""Of the calls that take any."""

ANSWERS: dict[str, object] = {
    "entries": [Entry(ENTRY_NORMAL, 1, 7, b"data")],
    "snapshot": Snapshot(b"data"),
}
"""Of the questions whose answer is no number."""


def methods(owner: type) -> set[str]:
    return {name for name, _ in inspect.getmembers(owner, inspect.isfunction) if not name.startswith("_")}


def test_every_node_method_is_either_recorded_or_listed_as_not_recorded() -> None:
    recorded = {call.name for call in CALLS.values()}
    assert recorded | NOT_RECORDED == methods(NodeLike) | {"end_lease"}  # a stand-in need not have that
    assert recorded & NOT_RECORDED == set()


def test_every_kind_of_input_record_maps_to_a_node_call() -> None:
    assert CALLS.keys() == {kind for kind in RecordKind if kind.is_input()}


@pytest.mark.parametrize("call", CALLS.values(), ids=lambda call: call.kind.name.lower())
def test_recorded_call_has_as_many_arguments_as_its_raw_node_method(call: Call) -> None:
    parameters = inspect.signature(getattr(RawNode, call.name)).parameters
    assert len(call.arguments) == len(parameters) - 1


@pytest.mark.parametrize("call", CALLS.values(), ids=lambda call: call.kind.name.lower())
def test_call_arguments_round_trip_through_their_encoding(call: Call) -> None:
    arguments = (7,) if call is calls.STEP_STORAGE_BY_NUMBER else ARGUMENTS.get(call.name, ())
    written = call.encode(arguments)
    cursor = Cursor(written[1:])
    assert (written[0], call.decode(cursor)) == (call.kind, arguments)
    cursor.finish()
    assert call.describe(arguments).startswith(f"{call.name}(")


def test_recording_format_gives_storage_random_and_logger_methods_consecutive_codes_from_zero() -> None:
    assert [question.number for question in QUESTIONS] == list(range(len(QUESTIONS)))


def test_recorder_supports_each_storage_random_and_logger_method_that_a_running_node_calls() -> None:
    # Only the node's constructor calls `initial_state`, and the constructor is not recorded.
    assert {question.name for question in QUESTIONS} == (methods(Storage) - {"initial_state"}) | {"randrange", "log"}


@pytest.mark.parametrize("question", [one for one in QUESTIONS if one is not calls.LOG], ids=lambda one: one.name)
def test_storage_and_random_results_round_trip_through_their_encoding(question: Question) -> None:
    answer = ANSWERS.get(question.name, 7)
    cursor = Cursor(question.answer.encode(answer))
    assert question.answer.decode(cursor) == answer
    cursor.finish()
