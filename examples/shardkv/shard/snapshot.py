"""A shard group's snapshot format. It is the same for all state backends, so members may use different ones.

snapshot   magic | slots
slot       number | status | epoch | peer | length of the records | records, in the order of their keys

The magic names the protocol version. The length has four bytes at version 1, and eight from version 2 on.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from struct import Struct
from typing import IO, Final, NamedTuple

from ..slots import SLOTS
from .records import RECORD
from .slot import Slot, SlotStatus

Pairs = Iterable[tuple[bytes, bytes]]

_MAGICS: Final = {1: b"shard 1\n", 2: b"shard 2\n", 3: b"shard 3\n"}
_HEADS: Final = {1: Struct(">HBQQI"), 2: Struct(">HBQQQ"), 3: Struct(">HBQQQ")}


class Head(NamedTuple):
    """The header that precedes a slot's records in a snapshot."""

    number: int
    status: int
    epoch: int
    peer: int
    length: int

    @staticmethod
    def of(number: int, slot: Slot) -> Head:
        """Return the header for the current state of `slot`."""
        return Head(number, slot.status, slot.epoch, slot.peer, slot.records.size + RECORD.size * len(slot.records))


def encode_snapshot(level: int, slots: Iterable[tuple[Head, Pairs]]) -> Iterator[bytes]:
    """Yield a snapshot in pieces. Raises OSError if a slot's records do not match the length in its header."""
    yield _MAGICS[level]
    for head, records in slots:
        yield _HEADS[level].pack(*head)
        length = 0
        for key, value in records:
            piece = RECORD.pack(len(key), len(value)) + key + value
            length += len(piece)
            yield piece
        if length != head.length:
            raise OSError(f"expected {head.length} bytes in slot {head.number}, got {length}: the state is damaged")


def decode_snapshot(file: IO[bytes]) -> tuple[int, Iterator[tuple[int, Slot, Pairs]]]:
    """Return the protocol version and an iterator of (slot number, empty `Slot`, records).

    Consume each slot's records before the next slot. Raises ValueError, also during iteration.
    """
    magic = file.read(len(_MAGICS[1]))
    for level, known in _MAGICS.items():
        if magic == known:
            return level, _slots(file, _HEADS[level])
    raise ValueError("these bytes are not a snapshot of a shard of this version")


def _slots(file: IO[bytes], form: Struct) -> Iterator[tuple[int, Slot, Pairs]]:
    while first := file.read(1):
        head = Head(*form.unpack(first + _read(file, form.size - 1)))
        if head.number >= SLOTS:
            raise ValueError(f"expected a slot below {SLOTS} in the snapshot, got {head.number}")
        yield head.number, Slot(SlotStatus(head.status), head.epoch, head.peer), _records(file, head.length)


def _records(file: IO[bytes], length: int) -> Iterator[tuple[bytes, bytes]]:
    while length:
        key, value = RECORD.unpack(_read(file, RECORD.size))
        length -= RECORD.size + key + value
        if length < 0:
            raise ValueError("the records of a slot are cut short")
        yield _read(file, key), _read(file, value)


def _read(file: IO[bytes], size: int) -> bytes:
    data = file.read(size)
    if len(data) < size:
        raise ValueError("the snapshot is cut short")
    return data
