"""Convert to and from `raft_pb2` objects, for programs whose own schemas or gRPC services embed raftpb messages.

The schema imports `raftpb/raft.proto` and refers to `raftpb.Message`, and the program converts with `to_pb` and
`from_pb`. Both go through the encoded bytes, so the codec's checks apply: `to_pb` raises EncodeError for a number
outside [0, 2^63), and `from_pb` raises DecodeError for a number of 2^63 or more. A protobuf object keeps an unknown
enum value among its unknown fields. That value is rejected too, unless `DiscardUnknownFields()` has removed it, which
leaves the field unset.

This is the only module of the library that imports protobuf.
"""

from __future__ import annotations

from typing import TypeAlias, overload

from raftpb import raft_pb2
from raftpb.codec import (
    decode_conf_change,
    decode_conf_change_v2,
    decode_conf_state,
    decode_entry,
    decode_hard_state,
    decode_message,
    decode_snapshot,
    decode_snapshot_metadata,
    encode_conf_change,
    encode_conf_change_v2,
    encode_conf_state,
    encode_entry,
    encode_hard_state,
    encode_message,
    encode_snapshot,
    encode_snapshot_metadata,
)
from raftpb.confchange import ConfChange, ConfChangeSingle, ConfChangeV2
from raftpb.message import ConfState, Entry, HardState, Message, Snapshot, SnapshotMetadata

__all__ = ["from_pb", "to_pb"]

AnyValue: TypeAlias = (
    Message | Entry | Snapshot | SnapshotMetadata | ConfState | HardState | ConfChange | ConfChangeSingle | ConfChangeV2
)
AnyPb: TypeAlias = (
    raft_pb2.Message
    | raft_pb2.Entry
    | raft_pb2.Snapshot
    | raft_pb2.SnapshotMetadata
    | raft_pb2.ConfState
    | raft_pb2.HardState
    | raft_pb2.ConfChange
    | raft_pb2.ConfChangeSingle
    | raft_pb2.ConfChangeV2
)


@overload
def to_pb(value: Message) -> raft_pb2.Message: ...
@overload
def to_pb(value: Entry) -> raft_pb2.Entry: ...
@overload
def to_pb(value: Snapshot) -> raft_pb2.Snapshot: ...
@overload
def to_pb(value: SnapshotMetadata) -> raft_pb2.SnapshotMetadata: ...
@overload
def to_pb(value: ConfState) -> raft_pb2.ConfState: ...
@overload
def to_pb(value: HardState) -> raft_pb2.HardState: ...
@overload
def to_pb(value: ConfChange) -> raft_pb2.ConfChange: ...
@overload
def to_pb(value: ConfChangeSingle) -> raft_pb2.ConfChangeSingle: ...
@overload
def to_pb(value: ConfChangeV2) -> raft_pb2.ConfChangeV2: ...
def to_pb(value: AnyValue) -> AnyPb:
    """Convert `value` to the corresponding `raft_pb2` object. The result is an independent copy.

    Raises EncodeError if the codec rejects the value, and TypeError if it is not one of the library's value types.
    """
    if isinstance(value, Message):
        return raft_pb2.Message.FromString(encode_message(value))
    if isinstance(value, Entry):
        return raft_pb2.Entry.FromString(encode_entry(value))
    if isinstance(value, Snapshot):
        return raft_pb2.Snapshot.FromString(encode_snapshot(value))
    if isinstance(value, SnapshotMetadata):
        return raft_pb2.SnapshotMetadata.FromString(encode_snapshot_metadata(value))
    if isinstance(value, ConfState):
        return raft_pb2.ConfState.FromString(encode_conf_state(value))
    if isinstance(value, HardState):
        return raft_pb2.HardState.FromString(encode_hard_state(value))
    if isinstance(value, ConfChange):
        return raft_pb2.ConfChange.FromString(encode_conf_change(value))
    if isinstance(value, ConfChangeV2):
        return raft_pb2.ConfChangeV2.FromString(encode_conf_change_v2(value))
    if isinstance(value, ConfChangeSingle):
        return to_pb(ConfChangeV2((value,))).changes[0]
    raise TypeError(f"{type(value).__name__} is not a value of raftpb")


@overload
def from_pb(pb: raft_pb2.Message) -> Message: ...
@overload
def from_pb(pb: raft_pb2.Entry) -> Entry: ...
@overload
def from_pb(pb: raft_pb2.Snapshot) -> Snapshot: ...
@overload
def from_pb(pb: raft_pb2.SnapshotMetadata) -> SnapshotMetadata: ...
@overload
def from_pb(pb: raft_pb2.ConfState) -> ConfState: ...
@overload
def from_pb(pb: raft_pb2.HardState) -> HardState: ...
@overload
def from_pb(pb: raft_pb2.ConfChange) -> ConfChange: ...
@overload
def from_pb(pb: raft_pb2.ConfChangeSingle) -> ConfChangeSingle: ...
@overload
def from_pb(pb: raft_pb2.ConfChangeV2) -> ConfChangeV2: ...
def from_pb(pb: AnyPb) -> AnyValue:
    """Convert a `raft_pb2` object to the corresponding library value. Unset fields get their defaults.

    Raises DecodeError (an InvalidMessageError) if the codec rejects the object, and TypeError if the object belongs to
    another schema.
    """
    if isinstance(pb, raft_pb2.Message):
        return decode_message(pb.SerializeToString())
    if isinstance(pb, raft_pb2.Entry):
        return decode_entry(pb.SerializeToString())
    if isinstance(pb, raft_pb2.Snapshot):
        return decode_snapshot(pb.SerializeToString())
    if isinstance(pb, raft_pb2.SnapshotMetadata):
        return decode_snapshot_metadata(pb.SerializeToString())
    if isinstance(pb, raft_pb2.ConfState):
        return decode_conf_state(pb.SerializeToString())
    if isinstance(pb, raft_pb2.HardState):
        return decode_hard_state(pb.SerializeToString())
    if isinstance(pb, raft_pb2.ConfChange):
        return decode_conf_change(pb.SerializeToString())
    if isinstance(pb, raft_pb2.ConfChangeV2):
        return decode_conf_change_v2(pb.SerializeToString())
    if isinstance(pb, raft_pb2.ConfChangeSingle):
        return from_pb(raft_pb2.ConfChangeV2(changes=[pb])).changes[0]
    raise TypeError(f"{type(pb).__name__} is not a message of raftpb.raft_pb2")
