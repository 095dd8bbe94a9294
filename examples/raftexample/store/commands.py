"""Commands of the store as bytes, and the replies to them.

    command    FORMAT | conditions | writes          all of the writes, or none if a condition does not hold
    item       kind | length of the key | length of the value | key | value
    reply      outcome | revision | index of the failed condition | checksum of the command

    await group.propose(command(if_revision(b"colour", 7), put(b"colour", b"green")))

A reply is cached under the client's request number and returned again on a retry. Its checksum identifies the command,
in case the client reused the number for a different one.

The first byte is the format of all that follows. The first version's commands start with 1 or 2
(`examples.raftexample.store.first_format`).
"""

from __future__ import annotations

import struct
from enum import IntEnum
from typing import Final, NamedTuple

from pyraft.host.support import crc32

FORMAT: Final = 3

MAX_ITEMS: Final = 128
"""Maximum conditions plus writes in one command."""

ADVANCE: Final = b"\x05"
"""The first byte of `advance_revision`."""
MAX_ADVANCED: Final = 1 << 62
"""The highest revision to advance to: it leaves room for the writes that follow."""

_FORMAT: Final = bytes((FORMAT,))
_ITEM: Final = struct.Struct(">BII")
_ONE_ITEM: Final = struct.Struct(">BBII")
"""The format byte, followed by the header of the first item."""
_REVISION: Final = struct.Struct(">Q")
_REPLY: Final = struct.Struct(">BQII")
_CHECKSUM_BYTES: Final = 4


IF_ABSENT: Final = 1
IF_PRESENT: Final = 2
IF_REVISION: Final = 3
"""Condition: the key was last written at the revision in the item's 8-byte value."""
IF_VALUE: Final = 4
PUT: Final = 5
DELETE: Final = 6

Item = tuple[int, bytes, bytes]
"""A condition or a write, as (kind, key, value). The kind is IF_ABSENT to DELETE."""


class Outcome(IntEnum):
    """The result of applying a command."""

    DONE = 0
    CONDITION_FAILED = 1
    FULL = 2
    """The store would have become too large."""
    NONSENSE = 3
    """The bytes are not a command that this version knows."""


class Reply(NamedTuple):
    """The reply to a command. Anything but DONE means that nothing was changed.

    For DONE and FULL, `revision` is the store's revision afterwards; for NONSENSE it is 0. For CONDITION_FAILED,
    `failed` is the condition's index (from 0), and `revision` is the revision at which its key was last written, or 0
    if the key is absent.
    """

    outcome: Outcome
    revision: int = 0
    failed: int = 0

    def encode(self, command: bytes) -> bytes:
        """Encode this reply, with the checksum of `command`."""
        return _REPLY.pack(self.outcome, self.revision, self.failed, crc32(command))

    @staticmethod
    def decode(data: bytes) -> Reply:
        """Read what `encode` wrote. Raises ValueError."""
        if len(data) != _REPLY.size:
            raise ValueError(f"expected a reply of {_REPLY.size} bytes, got {len(data)}")
        outcome, revision, failed, _ = _REPLY.unpack(data)
        return Reply(Outcome(outcome), revision, failed)


def done(revision: int, command: bytes) -> bytes:
    """Return an encoded DONE reply to `command`."""
    return _REPLY.pack(0, revision, 0, crc32(command))


def revision_if_done(data: bytes) -> int:
    """Return the revision in an encoded DONE reply; 0 for any other bytes."""
    return int.from_bytes(data[1:9]) if len(data) == _REPLY.size and data[0] == 0 else 0


def is_reply_to(data: bytes, command: bytes) -> bool:
    """Return whether the encoded reply `data` belongs to `command`, judging by the checksum."""
    return data[-_CHECKSUM_BYTES:] == crc32(command).to_bytes(_CHECKSUM_BYTES)


def command(*items: bytes) -> bytes:
    """Return the command that consists of `items`, conditions first."""
    return b"".join((_FORMAT, *items))


def put_command(key: bytes, value: bytes, conditions: bytes = b"") -> bytes:
    """Return `command(conditions, put(key, value))`, and copy the value only once."""
    return b"".join((_FORMAT, conditions, _ITEM.pack(PUT, len(key), len(value)), key, value))


def put(key: bytes, value: bytes) -> bytes:
    """Return the item that writes `value`."""
    return _ITEM.pack(PUT, len(key), len(value)) + key + value


def delete(key: bytes) -> bytes:
    """Return the item that deletes `key`, whether it is there or not."""
    return _ITEM.pack(DELETE, len(key), 0) + key


def if_absent(key: bytes) -> bytes:
    """Return the condition that there is no `key`."""
    return _ITEM.pack(IF_ABSENT, len(key), 0) + key


def if_present(key: bytes) -> bytes:
    """Return the condition that there is a `key`."""
    return _ITEM.pack(IF_PRESENT, len(key), 0) + key


def if_revision(key: bytes, revision: int) -> bytes:
    """Return the condition that `key` was last written at `revision`."""
    return _ITEM.pack(IF_REVISION, len(key), _REVISION.size) + key + _REVISION.pack(revision)


def if_value(key: bytes, value: bytes) -> bytes:
    """Return the condition that the value of `key` is `value`."""
    return _ITEM.pack(IF_VALUE, len(key), len(value)) + key + value


def advance_revision(to: int) -> bytes:
    """Return the command that raises the store's revision to at least `to`. It is a whole command, not an item."""
    return ADVANCE + _REVISION.pack(to)


def advanced(data: bytes) -> int | None:
    """Return the target revision of an `advance_revision` command; None if the command is invalid."""
    to = int.from_bytes(data[1:])
    return to if len(data) == 1 + _REVISION.size and to <= MAX_ADVANCED else None


def decode_put(data: bytes) -> tuple[bytes, bytes] | None:
    """Fast path: return (key, value) if the command is a single put, as nearly all are; otherwise None."""
    if len(data) < _ONE_ITEM.size:
        return None
    format, kind, key_length, value_length = _ONE_ITEM.unpack_from(data)
    middle = _ONE_ITEM.size + key_length
    if format != FORMAT or kind != PUT or middle + value_length != len(data):
        return None
    return data[_ONE_ITEM.size : middle], data[middle:]


def is_conditional(data: bytes) -> bool:
    """Return whether a well-formed command has a condition. Conditions come first, so its first item tells."""
    return data[0] == FORMAT and data[1] < PUT


def decode_command(data: bytes) -> tuple[list[Item], list[Item]]:
    """Return a command's conditions and writes. Raises ValueError if it is malformed."""
    conditions: list[Item] = []
    writes: list[Item] = []
    position, end = 1, len(data)
    while position + _ITEM.size <= end:
        kind, key_length, value_length = _ITEM.unpack_from(data, position)
        middle = position + _ITEM.size + key_length
        position = middle + value_length
        item = (kind, data[middle - key_length : middle], data[middle:position])
        if kind >= PUT:
            writes.append(item)
        elif writes:
            raise ValueError("a condition follows a write")
        else:
            conditions.append(item)
    if position != end:
        raise ValueError("the command is cut short")
    _check(conditions, writes)
    return conditions, writes


def _check(conditions: list[Item], writes: list[Item]) -> None:
    """Raise ValueError unless the items are well-formed, within MAX_ITEMS, and write no key twice."""
    if not 0 < len(conditions) + len(writes) <= MAX_ITEMS:
        raise ValueError(f"expected up to {MAX_ITEMS} conditions and writes, got {len(conditions) + len(writes)}")
    if len({key for _, key, _ in writes}) < len(writes):
        raise ValueError("a key is written twice")
    for kind, _, value in (*conditions, *writes):
        if not 0 < kind <= DELETE or (value and kind in (IF_ABSENT, IF_PRESENT, DELETE)):
            raise ValueError("expected an item of a known kind")
        if kind == IF_REVISION and len(value) != _REVISION.size:
            raise ValueError(f"expected a revision of 8 bytes, got {len(value)}")
