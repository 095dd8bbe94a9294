"""Requests: the binary format of a group's log entries.

    registration   version | 0 | node | nonce | keep
    batch          version | 1 | session | low | request | request | ...
    request        number | kind and flags | length | [term] | [client session, client's number, client's low] | data

A batch belongs to the session of the process that accepted the requests (`sessions`). A request may also belong to a
client session, which outlives the process. Requests that arrive while an entry is being written are batched into the
next entry.

Source: thesis §6.3.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from librt.strings import BytesWriter, read_i32_be, read_i64_be, write_i32_be, write_i64_be
from mypy_extensions import mypyc_attr

from pyraft.host.base.client_number import ClientNumber

VERSION: Final = 2

_REGISTRATION: Final = 0
_BATCH: Final = 1
_HEAD: Final = struct.Struct(">BB")
_PROCESS: Final = struct.Struct(">QQI")
_SESSION: Final = struct.Struct(">QQ")
_REQUEST_HEAD: Final = 13
"""The size of a request's header: 8 bytes for the number, 1 for the flags and 4 for the length, big-endian."""
_TERM: Final = struct.Struct(">Q")
_CLIENT: Final = struct.Struct(">QQQ")

REQUEST_BYTES: Final = _REQUEST_HEAD + _TERM.size + _CLIENT.size
"""The maximum overhead of a request in an entry, in bytes."""

_NUMBERS: Final = 2**64

_HAS_TERM: Final = 0x10
_HAS_CLIENT: Final = 0x20
_FOLLOWS: Final = 0x40
_KIND_BITS: Final = 0x0F
_UNKNOWN_BITS: Final = 0xFF & ~(_KIND_BITS | _HAS_TERM | _HAS_CLIENT | _FOLLOWS)


class Kind(IntEnum):
    """The kinds of requests in a batch."""

    COMMAND = 0
    """An application request, whose data the state machine applies."""
    REGISTER_CLIENT = 1
    """Opens a client session. The data is the session limit (4 bytes) and the process's nonce (8 bytes)."""
    SET_GOAL = 2
    """Starts a membership change. The data is the target membership (`pyraft.host.membership.Goal`)."""
    END_GOAL = 3
    """Abandons a membership change. The data holds the goal's number and the reason. With number 0, it is a no-op."""


_COMMAND: Final = Kind.COMMAND
_KINDS: Final = tuple(Kind)
"""All kinds, indexed by their numbers, which have no gaps."""

_new: Final = tuple.__new__
"""Builds a named tuple in a third of its constructor's time."""


@mypyc_attr(acyclic=True)
class Item:
    """One request of a batch.

    `term` is the term that its entry must have, or 0 for any. With `follows`, it is applied only after the request with
    the next lower number has an outcome.

    This is a plain class because, compiled, it is constructed several times as fast as a named tuple or a dataclass.
    """

    __slots__ = ("client", "data", "follows", "kind", "number", "term")

    def __init__(
        self,
        number: int,
        data: bytes,
        kind: Kind = Kind.COMMAND,
        term: int = 0,
        client: ClientNumber | None = None,
        follows: bool = False,
    ) -> None:
        self.number = number
        self.data = data
        self.kind = kind
        self.term = term
        self.client = client
        self.follows = follows

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Item) and self._fields() == other._fields()

    def __repr__(self) -> str:
        return f"Item{self._fields()}"

    def _fields(self) -> tuple[object, ...]:
        return (self.number, self.data, self.kind, self.term, self.client, self.follows)


@dataclass(frozen=True, slots=True)
class Registration:
    """A log entry that opens a session for a process. `nonce` is unique to this process and this opening of the group.
    `keep` is the number of sessions that the group keeps from now on.
    """

    node: int
    nonce: int
    keep: int

    def encode(self) -> bytes:
        """Serialize the registration as the data of a log entry."""
        return _HEAD.pack(VERSION, _REGISTRATION) + _PROCESS.pack(self.node, self.nonce, self.keep)


@dataclass(init=False, slots=True)  # mypyc does not compile a generated `__init__`
class Batch:
    """The requests of one entry. `low` is the lowest request number whose outcome the session still awaits."""

    session: int
    low: int
    items: list[Item]

    def __init__(self, session: int, low: int, items: list[Item]) -> None:
        self.session, self.low, self.items = session, low, items

    def encode(self) -> bytes:
        """Serialize the batch as the data of a log entry."""
        out = BytesWriter()
        out.write(_HEAD.pack(VERSION, _BATCH) + _SESSION.pack(self.session, self.low))
        for item in self.items:
            flags = 0 if item.kind is _COMMAND else int(item.kind)
            flags |= _FOLLOWS if item.follows else 0
            flags |= (_HAS_TERM if item.term else 0) | (_HAS_CLIENT if item.client is not None else 0)
            write_i64_be(out, item.number - _NUMBERS if item.number >> 63 else item.number)
            out.append(flags)
            write_i32_be(out, len(item.data))
            if item.term:
                out.write(_TERM.pack(item.term))
            if item.client is not None:
                out.write(_CLIENT.pack(item.client.session, item.client.number, item.client.low))
            out.write(item.data)
        return out.getvalue()


def decode_entry(data: bytes) -> Registration | Batch | None:
    """Parse the data of a log entry; return None for a verdict, malformed data or another format version."""
    try:
        version, form = _HEAD.unpack_from(data)
        if version != VERSION:
            return None
        if form == _REGISTRATION:
            return Registration(*_PROCESS.unpack_from(data, _HEAD.size)) if len(data) == 22 else None
        if form != _BATCH:
            return None
        session, low = _SESSION.unpack_from(data, _HEAD.size)
        return Batch(session, low, _decode_items(data, _HEAD.size + _SESSION.size))
    except (struct.error, ValueError, IndexError):
        return None


def _decode_items(data: bytes, position: int) -> list[Item]:
    """Return the requests from `position` on. Raises struct.error, ValueError, IndexError."""
    items: list[Item] = []
    size = len(data)
    while position < size:
        number, flags = int(read_i64_be(data, position)), data[position + 8]
        length = int(read_i32_be(data, position + 9))
        position += _REQUEST_HEAD
        term = 0
        client = None
        if flags & _HAS_TERM:
            (term,) = _TERM.unpack_from(data, position)
            position += _TERM.size
        if flags & _HAS_CLIENT:
            client = _new(ClientNumber, _CLIENT.unpack_from(data, position))
            position += _CLIENT.size
        begin, position = position, position + length
        if position > size or length < 0 or flags & _UNKNOWN_BITS:
            raise ValueError("cut short, or of another version")
        if number < 0:
            number += _NUMBERS
        kind = _KINDS[flags & _KIND_BITS]
        items.append(Item(number, data[begin:position], kind, term, client, flags & _FOLLOWS != 0))
    return items
