"""SavedState: the host's part of a group's state, as snapshots and durable state machines keep it.

In a snapshot, index and members are in the manifest, and the rest is the file `host`. A durable state machine keeps
everything as one byte string (`encode_saved`), in the same transaction as its own data.
"""

from __future__ import annotations

import json
import struct
import zlib
from typing import Final

from pyraft.host.base.sessions import Sessions
from pyraft.host.membership import Members
from pyraft.host.snapshots.store import SnapshotReader
from raftpb import DecodeError, decode_conf_state, encode_conf_state

_NUMBERS: Final = struct.Struct(">QI")
_HEAD: Final = struct.Struct(">4sBIQII")
_MAGIC: Final = b"held"
_VERSION: Final = 1


class SavedState:
    """The host's own state (membership and sessions) as of log index `index`."""

    def __init__(
        self, index: int, members: Members, sessions_made: int, replies_crc: int, processes: Sessions, clients: Sessions
    ) -> None:
        self.index = index
        self.members = members
        self.sessions_made = sessions_made
        self.replies_crc = replies_crc
        self.processes = processes
        self.clients = clients

    @staticmethod
    def decode(index: int, members: Members, host: bytes) -> SavedState:
        """Read what `encode_host` wrote. Raises ValueError."""
        if len(host) < _NUMBERS.size:
            raise ValueError("the host's part of the snapshot is cut short")
        processes, middle = Sessions.decode(host, _NUMBERS.size)
        clients, end = Sessions.decode(host, middle)
        if end != len(host):
            raise ValueError("the sessions in the snapshot are longer than expected")
        sessions_made, replies_crc = _NUMBERS.unpack_from(host)
        return SavedState(index, members, sessions_made, replies_crc, processes, clients)


def encode_host(sessions_made: int, replies_crc: int, processes: Sessions, clients: Sessions) -> bytes:
    """Encode the sessions, their counter and the reply checksum. Every member produces the same bytes."""
    return b"".join([_NUMBERS.pack(sessions_made, replies_crc), *processes.encode(), *clients.encode()])


def encode_saved(index: int, members: Members, host: bytes) -> bytes:
    """Encode the index, the members and the result of `encode_host` as one checksummed byte string."""
    configuration, text = encode_conf_state(members.conf_state), members.encode()
    body = configuration + text + host
    return _HEAD.pack(_MAGIC, _VERSION, zlib.crc32(body), index, len(configuration), len(text)) + body


def decode_saved(data: bytes) -> SavedState:
    """Read what `encode_saved` wrote. Raises ValueError."""
    if len(data) < _HEAD.size or not data.startswith(_MAGIC):
        raise ValueError(
            "expected the bytes that the host gave the state machine to save with its state, got something else"
        )
    _, version, crc, index, length, text_length = _HEAD.unpack_from(data)
    if version != _VERSION:
        raise ValueError(f"the saved state has version {version}; this host reads {_VERSION}")
    middle = _HEAD.size + length
    end = middle + text_length
    if zlib.crc32(data[_HEAD.size :]) != crc:
        raise ValueError("the saved state has a wrong checksum")
    try:
        conf_state = decode_conf_state(data[_HEAD.size : middle])
    except DecodeError as error:
        raise ValueError(f"the saved configuration cannot be read: {error}") from error
    return SavedState.decode(index, Members.decode(data[middle:end], conf_state), data[end:])


def with_owner(saved: bytes, owner: str) -> bytes:
    """Add an owner (`replica.owned_state`) to the output of `encode_saved`.

    The owner is an extra key in the members' JSON, which releases that do not know it ignore.
    """
    *_, index, length, text_length = _HEAD.unpack_from(saved)
    middle = _HEAD.size + length
    end = middle + text_length
    text = json.dumps({**json.loads(saved[middle:end]), "owner": owner}).encode()
    body = saved[_HEAD.size : middle] + text + saved[end:]
    return _HEAD.pack(_MAGIC, _VERSION, zlib.crc32(body), index, length, len(text)) + body


def owner_of(saved: bytes) -> str:
    """Return the owner in bytes that `decode_saved` accepts; empty if there is none."""
    *_, length, text_length = _HEAD.unpack_from(saved)
    middle = _HEAD.size + length
    return str(json.loads(saved[middle : middle + text_length]).get("owner", ""))


def read_saved(reader: SnapshotReader) -> SavedState:
    """Return the host's state from a snapshot, and set `reader.saved` for a durable state machine.

    Raises SnapshotDamagedError, ValueError.
    """
    manifest, host = reader.manifest, reader.host()
    index = manifest.metadata.index
    reader.attach_saved(encode_saved(index, manifest.members, host))
    return SavedState.decode(index, manifest.members, host)
