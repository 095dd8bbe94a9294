"""Codecs that encode, decode and display each kind of value in a recording.

The modules `calls` and `state` build their tables from these codecs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from enum import Enum
from typing import Any, Final, Generic, TypeVar

from pyraft import Peer, Progress, SnapshotStatus
from pyraft.core.describe import describe_message, quote
from raftpb.confchange import AnyConfChange
from raftpb.integers import MAX_INTEGER
from raftpb.message import Entry, Message, Snapshot
from rafttest.record.format import BadValueError, varint
from rafttest.record.values import (
    Cursor,
    encode_any_message,
    encode_conf_change,
    encode_entries,
    encode_progress,
    encode_snapshot,
    encode_text,
    flag,
    framed,
    number,
    signed,
)

_SHOWN_BYTES: Final = 64
_LINE_LENGTH: Final = 400

T = TypeVar("T")
K = TypeVar("K")
E = TypeVar("E", bound=Enum)


@dataclass(frozen=True, slots=True)
class Codec(Generic[T]):
    """Encodes, decodes and displays one type. `encode` may raise anything; `decode` raises only BadValueError."""

    encode: Callable[[T], bytes]
    decode: Callable[[Cursor], T]
    describe: Callable[[T], str] = repr


def tuple_of(item: Codec[T]) -> Codec[tuple[T, ...]]:
    """Return a codec for a tuple of `item` values, prefixed with their count."""

    def encode(values: Iterable[T]) -> bytes:
        encoded = [item.encode(value) for value in values]
        return varint(len(encoded)) + b"".join(encoded)

    def decode(cursor: Cursor) -> tuple[T, ...]:
        return tuple([item.decode(cursor) for _ in range(cursor.count())])

    return Codec(encode, decode)


def list_of(item: Codec[T]) -> Codec[list[T]]:
    """Return a codec for a list of `item` values, prefixed with their count."""
    items = tuple_of(item)
    return Codec(lambda values: items.encode(tuple(values)), lambda cursor: list(items.decode(cursor)))


def dict_of(key: Codec[K], value: Codec[T]) -> Codec[dict[K, T]]:
    """Return a codec for a dict, stored as key-value pairs in insertion order."""
    pairs = tuple_of(pair_of(key, value))
    return Codec(lambda values: pairs.encode(tuple(values.items())), lambda cursor: dict(pairs.decode(cursor)))


def pair_of(first: Codec[K], second: Codec[T]) -> Codec[tuple[K, T]]:
    return Codec(
        lambda pair: first.encode(pair[0]) + second.encode(pair[1]),
        lambda cursor: (first.decode(cursor), second.decode(cursor)),
    )


def optional(item: Codec[T]) -> Codec[T | None]:
    return Codec(
        lambda value: b"\0" if value is None else b"\1" + item.encode(value),
        lambda cursor: item.decode(cursor) if cursor.flag() else None,
    )


def object_of(make: Callable[..., T], **fields: Codec[Any]) -> Codec[T]:
    """Return a codec for an object with the attributes in `fields`. `make` takes them positionally, in order."""

    def encode(value: T) -> bytes:
        return b"".join([codec.encode(getattr(value, name)) for name, codec in fields.items()])

    return Codec(encode, lambda cursor: make(*[codec.decode(cursor) for codec in fields.values()]))


def member_of(kind: type[E]) -> Codec[E]:
    """Return a codec that stores an enum member as its position in the enum."""
    members = tuple(kind)

    def decode(cursor: Cursor) -> E:
        position = cursor.number()
        if position >= len(members):
            raise BadValueError(f"{position} is not a valid {kind.__name__}")
        return members[position]

    return Codec(lambda member: varint(members.index(member)), decode, str)


def _describe_data(data: bytes) -> str:
    return quote(data) if len(data) <= _SHOWN_BYTES else f"{quote(data[:_SHOWN_BYTES])}..."


def _describe_in_one_line(m: Message) -> str:
    line = " ".join([part.strip() for part in describe_message(m, _describe_data).split("\n")])
    return line if len(line) <= _LINE_LENGTH else f"{line[:_LINE_LENGTH]}..."


FLAG: Final[Codec[bool]] = Codec(flag, Cursor.flag)
SIGNED: Final[Codec[int]] = Codec(signed, Cursor.signed)
NUMBER: Final[Codec[int]] = Codec(number, Cursor.number)
TICKS: Final[Codec[int]] = Codec(lambda count: signed(min(count, MAX_INTEGER)), Cursor.signed)
BYTES: Final[Codec[bytes]] = Codec(framed, Cursor.blob, quote)
TEXT: Final[Codec[str]] = Codec(encode_text, Cursor.text)
PAYLOAD: Final[Codec[bytes]] = Codec(framed, Cursor.blob, lambda data: f"{len(data)} bytes {_describe_data(data)}")
MESSAGE: Final[Codec[Message]] = Codec(encode_any_message, Cursor.message, _describe_in_one_line)
ENTRIES: Final[Codec[list[Entry]]] = Codec(lambda entries: framed(encode_entries(entries)), Cursor.entries)
SNAPSHOT: Final[Codec[Snapshot]] = Codec(encode_snapshot, Cursor.snapshot)
SNAPSHOT_STATUS: Final[Codec[SnapshotStatus]] = member_of(SnapshotStatus)
CONF_CHANGE: Final[Codec[AnyConfChange | None]] = Codec(encode_conf_change, Cursor.conf_change)
PEERS: Final[Codec[tuple[Peer, ...]]] = tuple_of(object_of(Peer, id=NUMBER, context=BYTES))
PROGRESS: Final[Codec[Progress]] = Codec(encode_progress, Cursor.progress)
