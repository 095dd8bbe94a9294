"""Operations: the changes that clients make to the pairs of a running slot."""

from __future__ import annotations

from typing import Final

from ..slots import slot_of
from . import sessions
from .commands import Code, Kind, Operation, Reply
from .records import BaseRecords

PAIR: Final = b"k"
"""Prefix of the record key of a client's pair; the client's key follows."""
AFTER_PAIRS: Final = b"l"

MAX_VALUE_BYTES: Final = 1 << 20
MAX_KEY_BYTES: Final = 64 << 10
"""Maximum key size. A record plus the next key must fit in one command, or their slot could never move."""
_MAX_DIGITS: Final = 40


def carry_out(records: BaseRecords, operation: Operation, free: int, *, takes_nonce: bool = False) -> bytes:
    """Apply an operation, at most once if it has a session, and return the encoded reply.

    `free` is the number of bytes that may be added. `takes_nonce` makes OPEN use its argument as a nonce.
    """
    if operation.kind is Kind.OPEN:
        nonce = operation.argument if takes_nonce else b""
        return Reply(Code.DONE, b"%d" % sessions.open_session(records, slot_of(operation.key), nonce)).encode()
    if not operation.session:
        return _change(records, operation, free).encode()
    session = sessions.find(records, operation.session)
    if session is None:
        return Reply(Code.SESSION_EXPIRED).encode()
    if operation.number in session.replies:
        return session.replies[operation.number]
    if operation.number < session.low:
        return Reply(Code.REPLY_FORGOTTEN).encode()
    reply = _change(records, operation, free).encode()
    session.keep(operation.number, reply, operation.low)
    session.used = sessions.opened(records)
    sessions.save(records, operation.session, session)
    return reply


def _change(records: BaseRecords, operation: Operation, free: int) -> Reply:
    key = PAIR + operation.key
    if operation.kind is Kind.DELETE:
        return Reply(Code.DONE, b"%d" % records.delete(key))
    before = records.get(key)
    old = before or b""
    value, answer = operation.argument, b""
    if operation.kind is Kind.ADD:
        try:
            value = answer = b"%d" % (_number(old or b"0") + _number(operation.argument))
        except ValueError:
            return Reply(Code.NOT_A_NUMBER)
    elif operation.kind is Kind.APPEND:
        value = old + value
        answer = b"%d" % len(value)
    is_long = len(operation.key) > MAX_KEY_BYTES or len(value) > MAX_VALUE_BYTES
    growth = len(value) - len(old) + (len(key) if before is None else 0)
    if is_long or growth > max(free, 0):  # an overfull group still accepts writes that do not grow it
        return Reply(Code.TOO_LARGE)
    records.put(key, value)
    return Reply(Code.DONE, answer)


def _number(text: bytes) -> int:
    """Parse a decimal integer. Raises ValueError if it is invalid or has more than _MAX_DIGITS digits."""
    if len(text) > _MAX_DIGITS:
        raise ValueError(f"expected a number of up to {_MAX_DIGITS} digits, got {len(text)} bytes")
    return int(text)
