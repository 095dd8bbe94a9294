"""`to_pb` and `from_pb`: conversion between raftpb values and raft_pb2 objects."""

from __future__ import annotations

import subprocess
import sys
from typing import Any

import pytest
from google.protobuf import descriptor_pool
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.message_factory import GetMessageClass
from hypothesis import given
from hypothesis import strategies as st
from raftpb_strategies import KINDS, Kind, pb_objects, step_of, steps

from raftpb import raft_pb2
from raftpb.confchange import ConfChangeSingle
from raftpb.enums import ConfChangeType, MessageType
from raftpb.errors import DecodeError, EncodeError, InvalidMessageError
from raftpb.integers import MAX_INTEGER
from raftpb.message import Entry, HardState, Message, Snapshot
from raftpb.pb import from_pb, to_pb

each_kind = pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.name)


@pytest.mark.long
@each_kind
@given(data=st.data())
def test_values_round_trip_through_to_pb_and_from_pb(kind: Kind, data: st.DataObject) -> None:
    value = data.draw(kind.values)
    pb = to_pb(value)
    assert kind.value_of(pb) == value
    assert from_pb(pb) == value
    assert type(pb) is kind.pb


@pytest.mark.slow
@each_kind
@given(data=st.data())
def test_from_pb_preserves_every_field(kind: Kind, data: st.DataObject) -> None:
    pb: Any = data.draw(pb_objects(kind.descriptor))
    assert from_pb(pb) == kind.value_of(pb)


@given(steps)
def test_conf_change_single_round_trips_through_to_pb_and_from_pb(step: ConfChangeSingle) -> None:
    pb = to_pb(step)
    assert step_of(pb) == step
    assert pb.HasField("type")
    assert pb.HasField("node_id")
    assert from_pb(pb) == step


def test_from_pb_gives_unset_protobuf_fields_their_default_values() -> None:
    assert from_pb(raft_pb2.Message(type=raft_pb2.MsgApp, entries=[raft_pb2.Entry(Data=b"x")])) == Message(
        MessageType.MsgApp, entries=[Entry(data=b"x")]
    )
    assert from_pb(raft_pb2.ConfChangeSingle()) == ConfChangeSingle(ConfChangeType.ConfChangeAddNode, 0)


def test_an_absent_snapshot_stays_absent_and_an_empty_one_present() -> None:
    assert not to_pb(Message(MessageType.MsgApp)).HasField("snapshot")
    assert to_pb(Message(MessageType.MsgSnap, snapshot=Snapshot())).HasField("snapshot")


@pytest.mark.parametrize("number", [-1, -(2**63)])
def test_to_pb_rejects_negative_numbers(number: int) -> None:
    for value in (Message(MessageType.MsgApp, to=number), HardState(vote=number)):
        with pytest.raises(EncodeError):
            to_pb(value)
    with pytest.raises(EncodeError):
        to_pb(ConfChangeSingle(node_id=number))


def test_from_pb_rejects_numbers_above_max_int64() -> None:
    assert from_pb(raft_pb2.HardState(term=MAX_INTEGER)) == HardState(term=MAX_INTEGER)
    with pytest.raises(InvalidMessageError):
        from_pb(raft_pb2.HardState(term=MAX_INTEGER + 1))
    with pytest.raises(InvalidMessageError):
        from_pb(raft_pb2.Message(responses=[raft_pb2.Message(index=2**64 - 1)]))
    with pytest.raises(InvalidMessageError):
        from_pb(raft_pb2.ConfChangeSingle(node_id=2**63))


def test_from_pb_rejects_an_unknown_enum_unless_unknown_fields_are_discarded() -> None:
    pb = raft_pb2.Message.FromString(b"\x08\x63\x10\x01")
    assert not pb.HasField("type")
    with pytest.raises(DecodeError, match="MessageType"):
        from_pb(pb)
    pb.DiscardUnknownFields()
    assert from_pb(pb) == Message(MessageType.MsgHup, to=1)


def test_to_pb_and_from_pb_reject_non_raft_types() -> None:
    stranger: Any = FileDescriptorProto()
    with pytest.raises(TypeError, match="FileDescriptorProto"):
        to_pb(stranger)
    with pytest.raises(TypeError, match="FileDescriptorProto"):
        from_pb(stranger)


def test_custom_protobuf_schema_can_embed_raft_messages() -> None:
    # The schema is what protoc generates for `message Envelope { optional raftpb.Message message = 1; }`.
    schema = FileDescriptorProto(
        name="envelope.proto", package="envelope", syntax="proto2", dependency=["raftpb/raft.proto"]
    )
    envelope = schema.message_type.add(name="Envelope")
    envelope.field.add(name="message", number=1, type=11, label=1, type_name=".raftpb.Message")
    pool = descriptor_pool.Default()
    pool.AddSerializedFile(schema.SerializeToString())
    envelope_class: Any = GetMessageClass(pool.FindMessageTypeByName("envelope.Envelope"))
    message = Message(MessageType.MsgApp, to=1, from_=2, entries=[Entry(term=1, index=1, data=b"x")])
    sent = envelope_class(message=to_pb(message)).SerializeToString()
    assert from_pb(envelope_class.FromString(sent).message) == message


@pytest.mark.slow
def test_importing_raftpb_does_not_import_protobuf() -> None:
    program = "import sys, raftpb; sys.exit(any(name.startswith('google.protobuf') for name in sys.modules))"
    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == 0
