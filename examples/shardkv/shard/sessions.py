"""Client sessions: each slot caches its replies, so that a retried request is applied only once.

A client opens a session in each slot that it writes to. The slot gives it a number that no other slot gives, and the
session is a record of the slot (`records`). So it moves with the slot, and a request that is repeated at the next owner
gets the first reply.

A slot keeps MAX_SESSIONS sessions. Beyond that it evicts the least recently used, with time measured in sessions
opened, so eviction depends only on the log.

Invariant: a session is opened only by an entry of its own. A request with an unknown session may be a late duplicate.

Source: thesis §6.3.
"""

from __future__ import annotations

from hashlib import blake2b
from struct import Struct, error
from typing import Final

from .records import BaseRecords

MAX_SESSIONS: Final = 256
MAX_REPLIES: Final = 64
"""Replies kept for a session; the oldest are forgotten first."""

_OPENED: Final = b"n"
"""Record key of the count of sessions opened so far."""
_PREFIX: Final = b"s"
_AFTER: Final = b"t"

_NUMBER_BYTES: Final = 8
_SLOT_SHIFT: Final = 48
"""A session number's bits above this position hold its slot. So a client that uses a session in the wrong slot is
refused, and cannot use up another client's request numbers.
"""
_FROM_NONCE: Final = 1 << _SLOT_SHIFT - 1
"""Flag bit of session numbers derived from a nonce. Sequential numbers never reach it."""
_HEAD: Final = Struct(">QQ")
_REPLY: Final = Struct(">QI")


class Session:
    """A session. `used` is the value of `opened` at its last request; `replies` holds the replies from `low` on."""

    __slots__ = ("low", "replies", "used")

    def __init__(self, used: int, low: int = 0) -> None:
        self.used = used
        self.low = low
        self.replies: dict[int, bytes] = {}

    def keep(self, number: int, reply: bytes, low: int) -> None:
        """Remember the reply to request `number`, and forget those below `low`."""
        self.replies[number] = reply
        if len(self.replies) > MAX_REPLIES:
            low = max(low, sorted(self.replies)[-MAX_REPLIES])
        if low > self.low:
            self.low = low
            self.replies = {one: kept for one, kept in self.replies.items() if one >= low}

    def encode(self) -> bytes:
        """Encode this session as its record's value."""
        parts = [_HEAD.pack(self.used, self.low)]
        for number, reply in sorted(self.replies.items()):
            parts += (_REPLY.pack(number, len(reply)), reply)
        return b"".join(parts)

    @staticmethod
    def decode(data: bytes) -> Session:
        """Read what `encode` wrote. Raises ValueError."""
        try:
            session = Session(*_HEAD.unpack_from(data))
            position = _HEAD.size
            while position < len(data):
                number, length = _REPLY.unpack_from(data, position)
                position += _REPLY.size + length
                session.replies[number] = data[position - length : position]
        except error:
            raise ValueError("a session is cut short") from None
        if position > len(data):
            raise ValueError("a session is cut short")
        return session


def check_record(key: bytes, value: bytes) -> None:
    """Raise ValueError if a session record received from another group is malformed."""
    if key == _OPENED and not (len(value) == _NUMBER_BYTES and int.from_bytes(value) < 1 << 63):
        raise ValueError("expected the number of sessions that were opened")
    if key.startswith(_PREFIX):
        Session.decode(value)


def opened(records: BaseRecords) -> int:
    """Return how many sessions were opened in this slot."""
    return int.from_bytes(records.get(_OPENED) or b"")


def open_session(records: BaseRecords, slot: int, nonce: bytes = b"") -> int:
    """Open a session in `slot` and return its unique number.

    With a `nonce`, the number also differs from sessions lost in a restore or recovery, whose clients may still run.
    """
    count = opened(records) + 1
    number = slot << _SLOT_SHIFT | count
    if nonce:
        hashed = int.from_bytes(blake2b(count.to_bytes(_NUMBER_BYTES) + nonce, digest_size=_NUMBER_BYTES).digest())
        number = slot << _SLOT_SHIFT | _FROM_NONCE | hashed % _FROM_NONCE
    records.put(_OPENED, count.to_bytes(_NUMBER_BYTES))
    save(records, number, Session(count))
    rows = list(records.range(_PREFIX, _AFTER))
    if len(rows) > MAX_SESSIONS:
        records.delete(min(rows, key=lambda row: (Session.decode(row[1]).used, row[0]))[0])
    return number


def find(records: BaseRecords, number: int) -> Session | None:
    """Return a session, if the slot knows it."""
    data = records.get(_PREFIX + number.to_bytes(_NUMBER_BYTES))
    return Session.decode(data) if data is not None else None


def save(records: BaseRecords, number: int, session: Session) -> None:
    """Write a session back."""
    records.put(_PREFIX + number.to_bytes(_NUMBER_BYTES), session.encode())
