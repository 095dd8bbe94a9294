"""The encoding of queries to a shard group and their answers. Answer queries only after a read barrier.

    GET     key                                                       the value
    SCAN    slot | count | length of the key | key | prefix           slot | length of the next key | next key | pairs
    VIEW    slot                                                      the slot's state (`slot.View`)
    PAGE    slot | buckets | begin                                    records (`records.Page`)

An answer is a `commands.Reply`.
"""

from __future__ import annotations

from enum import IntEnum
from struct import Struct, error
from typing import Final

from ..slots import SLOTS
from .commands import Code, Reply
from .machine import BaseShard, Found
from .records import decode_records, encode_records

_SCAN: Final = Struct(">HII")
_VIEW: Final = Struct(">H")
_PAGE: Final = Struct(">HQ")
_FOUND: Final = Struct(">HI")


class Question(IntEnum):
    """Query kinds, sent as a query's first byte."""

    GET = 1
    SCAN = 2
    VIEW = 3
    PAGE = 4


def ask_value(key: bytes) -> bytes:
    """Encode a query for the value at `key`."""
    return bytes((Question.GET,)) + key


def ask_scan(slot: int, key: bytes, prefix: bytes, count: int) -> bytes:
    """Encode a query for `Shard.scan`."""
    return bytes((Question.SCAN,)) + _SCAN.pack(slot, count, len(key)) + key + prefix


def ask_view(slot: int) -> bytes:
    """Encode a query for a slot's current state."""
    return bytes((Question.VIEW,)) + _VIEW.pack(slot)


def ask_page(slot: int, buckets: int, begin: bytes) -> bytes:
    """Encode a query for the records in the bitmask `buckets`, from the key `begin` on."""
    return bytes((Question.PAGE,)) + _PAGE.pack(slot, buckets) + begin


def decode_found(data: bytes) -> Found:
    """Read the answer to a scan. Raises ValueError."""
    try:
        slot, length = _FOUND.unpack_from(data)
    except error:
        raise ValueError("the answer to a scan is cut short") from None
    middle = _FOUND.size + length
    return Found(decode_records(data, middle), slot, data[_FOUND.size : middle])


def answer(shard: BaseShard, question: bytes) -> bytes:
    """Answer an encoded query from the shard's current state."""
    try:
        return _answer(shard, question).encode()
    except (ValueError, IndexError, error):
        return Reply(Code.NONSENSE).encode()


def _answer(shard: BaseShard, question: bytes) -> Reply:
    kind, rest = Question(question[0]), question[1:]
    if kind is Question.GET:
        return shard.get(rest)
    if kind is Question.SCAN:
        slot, count, length = _SCAN.unpack_from(rest)
        middle = _SCAN.size + length
        found = shard.scan(_checked(slot), rest[_SCAN.size : middle], rest[middle:], max(1, count))
        if isinstance(found, Reply):
            return found
        return Reply(Code.DONE, _FOUND.pack(found.slot, len(found.key)) + found.key + encode_records(found.pairs))
    if kind is Question.VIEW:
        return Reply(Code.DONE, shard.view(_checked(*_VIEW.unpack(rest))).encode())
    slot, buckets = _PAGE.unpack_from(rest)
    return Reply(Code.DONE, shard.page(_checked(slot), buckets, rest[_PAGE.size :]).encode())


def _checked(slot: int) -> int:
    if slot >= SLOTS:
        raise ValueError(f"expected a slot below {SLOTS}, got {slot}")
    return slot
