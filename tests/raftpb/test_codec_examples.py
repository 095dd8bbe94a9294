"""The codec and the conversions to raft_pb2, on fixed examples of every type of value and at the format's limits."""

from __future__ import annotations

from itertools import product
from typing import Any, Final
from unittest.mock import ANY

import pytest
from raftpb_strategies import KINDS, Kind, agree, delimited, tag, varint

from raftpb import codec, raft_pb2
from raftpb.confchange import ConfChange, ConfChangeV2, parse_changes
from raftpb.decode import leaves_joint
from raftpb.enums import (
    ENTRY_CONF_CHANGE,
    ENTRY_CONF_CHANGE_V2,
    ENTRY_NORMAL,
    MSG_APP,
    MSG_HUP,
    ConfChangeTransition,
    ConfChangeType,
)
from raftpb.errors import DecodeError, EncodeError
from raftpb.message import ConfState, Entry, HardState, Message, Snapshot, SnapshotMetadata
from raftpb.pb import from_pb, to_pb

MEMBERS: Final = ConfState(voters=(1, 2), learners=(3,), voters_outgoing=(4, 5), learners_next=(5,), auto_leave=True)
METADATA: Final = SnapshotMetadata(MEMBERS, index=70_000, term=6)
SNAPSHOT: Final = Snapshot(data=b"state", metadata=METADATA)
ENTRY: Final = Entry(ENTRY_CONF_CHANGE, 300, 70_001, b"data")

EXAMPLES: Final[dict[str, Any]] = {
    "message": Message(
        MSG_APP,
        to=2,
        from_=4,
        term=5,
        log_term=6,
        index=70_000,
        entries=[ENTRY, Entry(ENTRY_NORMAL, 301, 70_002, b"more")],
        commit=300,
        vote=7,
        snapshot=SNAPSHOT,
        reject=True,
        reject_hint=2**40,
        context=b"why",
        responses=[Message(MSG_APP, to=8), Message(MSG_APP, to=9)],
    ),
    "entry": ENTRY,
    "snapshot": SNAPSHOT,
    "snapshot_metadata": METADATA,
    "conf_state": MEMBERS,
    "hard_state": HardState(term=300, vote=2, commit=70_000),
    "conf_change": ConfChange(type=ConfChangeType.ConfChangeRemoveNode, node_id=300, context=b"why", id=7),
    "conf_change_v2": ConfChangeV2(
        parse_changes("v4 l5 r6"), ConfChangeTransition.ConfChangeTransitionJointExplicit, b"why"
    ),
}
"""A value of each type with all fields set, each to something different."""

each_kind = pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.name)


@each_kind
def test_every_field_is_encoded_and_decoded_as_by_protobuf(kind: Kind) -> None:
    value = EXAMPLES[kind.name]
    data = kind.encode(value)
    pb = kind.pb.FromString(data)
    assert kind.value_of(pb) == kind.decode(data) == value
    assert pb.SerializeToString() == data


@each_kind
def test_to_pb_and_from_pb_keep_every_field(kind: Kind) -> None:
    value = EXAMPLES[kind.name]
    pb = to_pb(value)
    assert isinstance(pb, kind.pb)
    assert kind.value_of(pb) == from_pb(to_pb(value)) == value


@each_kind
def test_a_value_leaves_the_comparison_with_another_type_to_that_type(kind: Kind) -> None:
    assert EXAMPLES[kind.name] == ANY
    assert (EXAMPLES[kind.name] == object()) is False


@each_kind
def test_an_encoding_cut_at_any_byte_is_read_or_refused_as_by_protobuf(kind: Kind) -> None:
    data = kind.encode(EXAMPLES[kind.name])
    for length in range(len(data)):
        agree(kind, data[:length])


@each_kind
def test_unknown_fields_of_every_wire_type_are_skipped_whatever_they_hold(kind: Kind) -> None:
    value = EXAMPLES[kind.name]
    data = kind.encode(value)
    for number in (15, 16):  # the last with a tag of one byte, and the first with two
        for unknown in (
            tag(number, 0) + varint(1),
            tag(number, 0) + varint(2**64 - 1),
            tag(number, 1) + b"\x80" + bytes(7),
            delimited(number, bytes(128)),
            tag(number, 3) + tag(1, 0) + varint(1) + tag(number, 4),
            tag(number, 5) + b"\x80" + bytes(3),
        ):
            assert kind.decode(unknown + data + unknown) == value


def test_a_step_of_a_membership_change_counts_as_one_of_the_100_levels_of_nesting() -> None:
    def step_with_groups(depth: int) -> bytes:
        return delimited(2, tag(15, 3) * depth + tag(15, 4) * depth + tag(2, 0) + varint(7))

    assert codec.decode_conf_change_v2(step_with_groups(99)) == ConfChangeV2(parse_changes("v7"))
    with pytest.raises(DecodeError):
        codec.decode_conf_change_v2(step_with_groups(100))


def test_type_receiver_sender_and_term_are_written_as_varints_and_omitted_if_zero() -> None:
    numbers = (0, 1, 127, 128)
    for head in product((MSG_HUP, MSG_APP), numbers, numbers, numbers):
        data = b"".join(tag(field, 0) + varint(value) for field, value in enumerate(head, 1) if value != 0)
        assert codec.encode_message(Message(*head)) == data
        assert codec.decode_message(data) == Message(*head)


def test_an_entry_keeps_its_term_index_and_data_whichever_entry_precedes_it() -> None:
    entries = [Entry(ENTRY_NORMAL, *rest) for rest in product((1, 2), (127, 128, 255, 256), (b"a", b"bc"))]
    for pair in product(entries, repeat=2):
        pb = raft_pb2.Message.FromString(codec.encode_message(Message(MSG_APP, entries=list(pair))))
        assert tuple(from_pb(entry) for entry in pb.entries) == pair


@pytest.mark.parametrize(("term", "index"), [(-1, 201), (1, -1), (2**63, 201), (1, 2**63)])
def test_a_number_out_of_range_is_refused_in_an_entry_that_follows_a_valid_one(term: int, index: int) -> None:
    try:
        invalid = Entry(ENTRY_NORMAL, term, index, b"b")
    except TypeError:  # a compiled Entry cannot hold the number
        assert 2**63 in (term, index)
        return
    with pytest.raises(EncodeError):
        codec.encode_message(Message(MSG_APP, entries=[Entry(ENTRY_NORMAL, 1, 200, b"a"), invalid]))


def test_an_empty_change_leaves_a_joint_configuration_and_an_undecodable_one_does_not() -> None:
    assert leaves_joint(Entry(ENTRY_CONF_CHANGE_V2, 1, 2, b"")) is True
    assert leaves_joint(Entry(ENTRY_CONF_CHANGE_V2, 1, 2, b"\xff")) is False
