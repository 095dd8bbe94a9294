"""Encode and decode Raft's values in protobuf's wire format, with the same fields as etcd's raftpb.

Each value type has an `encode_x(value) -> bytes` and a `decode_x(data) -> value`. Invariants: `decode_x(encode_x(v)) ==
v`, and the bytes equal those that `raft_pb2` would write. A value that cannot be encoded raises EncodeError. Invalid
bytes raise DecodeError and never another exception. Framing and checksums are left to the transport.

The codec does not use the protobuf library, because every message is both encoded and decoded, so speed matters.
Compiled, it is much faster than going through `raft_pb2` objects. Interpreted, it is about as fast, except that long
appends take longer to decode. Tests compare it with `raft_pb2` in both directions.

Source: etcd raftpb/raft.proto.
"""

from raftpb.decode import (
    decode_change,
    decode_conf_change,
    decode_conf_change_v2,
    decode_conf_state,
    decode_entry,
    decode_hard_state,
    decode_message,
    decode_snapshot,
    decode_snapshot_metadata,
)
from raftpb.encode import (
    encode_conf_change,
    encode_conf_change_v2,
    encode_conf_state,
    encode_entry,
    encode_hard_state,
    encode_message,
    encode_snapshot,
    encode_snapshot_metadata,
)

__all__ = [
    "decode_change",
    "decode_conf_change",
    "decode_conf_change_v2",
    "decode_conf_state",
    "decode_entry",
    "decode_hard_state",
    "decode_message",
    "decode_snapshot",
    "decode_snapshot_metadata",
    "encode_conf_change",
    "encode_conf_change_v2",
    "encode_conf_state",
    "encode_entry",
    "encode_hard_state",
    "encode_message",
    "encode_snapshot",
    "encode_snapshot_metadata",
]
