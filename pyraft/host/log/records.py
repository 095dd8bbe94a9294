"""The binary record formats shared by the segments and RocksDB backends, which add their own checksums."""

from __future__ import annotations

import struct
from typing import Final

from pyraft.disk.identity import Identity
from pyraft.disk.interface import GroupRecord
from pyraft.disk.transaction import LogSummary
from raftpb import Snapshot, SnapshotMetadata, decode_conf_state, encode_conf_state

_NARROW: Final = struct.Struct(">7I")
_WIDE: Final = struct.Struct(">7Q")
_GROUP: Final = struct.Struct(">Q?")
_IDENTITY: Final = struct.Struct(">QQQI")
_SNAPSHOT: Final = struct.Struct(">QQI")


def encode_numbers(log: LogSummary) -> bytes:
    """Serialize a log's hard state and index bounds, as 32-bit numbers if they all fit."""
    numbers = (log.term, log.vote, log.commit, log.offset, log.offset_term, log.last, log.snapshot)
    return (_NARROW if max(numbers) < 1 << 32 else _WIDE).pack(*numbers)


def decode_numbers(group: int, data: bytes | memoryview) -> LogSummary:
    """Reverse `encode_numbers`."""
    return LogSummary(group, *(_NARROW if len(data) == _NARROW.size else _WIDE).unpack(data))


def encode_group(record: GroupRecord) -> bytes:
    """Serialize a GroupRecord, without its group number."""
    return _GROUP.pack(record.founding, record.is_destroyed) + record.name.encode()


def decode_group(group: int, data: bytes) -> GroupRecord:
    """Reverse `encode_group`."""
    founding, is_destroyed = _GROUP.unpack_from(data)
    return GroupRecord(group, data[_GROUP.size :].decode(), founding, is_destroyed)


def encode_identity(identity: Identity) -> bytes:
    """Serialize a node's identity."""
    cluster = identity.cluster.encode()
    numbers = _IDENTITY.pack(identity.node, identity.directory, identity.incarnation, len(cluster))
    return numbers + cluster + identity.cluster_id.encode()


def decode_identity(data: bytes) -> Identity:
    """Reverse `encode_identity`."""
    node, directory, incarnation, length = _IDENTITY.unpack_from(data)
    middle = _IDENTITY.size + length
    return Identity(
        cluster=data[_IDENTITY.size : middle].decode(),
        cluster_id=data[middle:].decode(),
        node=node,
        directory=directory,
        incarnation=incarnation,
    )


def encode_snapshot(snapshot: Snapshot) -> bytes:
    """Serialize a snapshot with its metadata."""
    metadata = snapshot.metadata
    members = encode_conf_state(metadata.conf_state)
    return b"".join([_SNAPSHOT.pack(metadata.index, metadata.term, len(members)), members, snapshot.data])


def decode_metadata(data: bytes | memoryview) -> tuple[SnapshotMetadata, int]:
    """Parse an encoded snapshot's metadata; return it and the offset of the snapshot's data. Raises DecodeError."""
    index, term, length = _SNAPSHOT.unpack_from(data)
    end = _SNAPSHOT.size + length
    return SnapshotMetadata(decode_conf_state(bytes(data[_SNAPSHOT.size : end])), index, term), end
