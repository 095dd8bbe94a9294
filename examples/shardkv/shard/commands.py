"""Commands: the content of a shard group's log, and the replies.

    operation   format | kind | session | number | low | length of the key | key | argument
    order       format | step | slot | number of the move | data
    reply       code | data

Clients send operations, and movers send orders.
"""

from __future__ import annotations

from enum import IntEnum
from struct import Struct, error
from typing import Final, NamedTuple

from ..slots import SLOTS

FORMAT: Final = 1
GROUP_BYTES: Final = 8
NO_COMMAND: Final = b"\0"
"""A no-op request, at every protocol version."""

_HEAD: Final = Struct(">BB")
_OPERATION: Final = Struct(">BBQQQI")
_ORDER: Final = Struct(">BBHQ")


class Kind(IntEnum):
    """Operations on a key."""

    OPEN = 1
    """Open a session in the key's slot and reply with its number. From protocol version 3, the argument is a nonce."""
    PUT = 2
    DELETE = 3
    """Delete the key; the reply is 1, or 0 if the key was absent."""
    ADD = 4
    """Add a decimal number to the value, 0 if absent; the reply is the sum."""
    APPEND = 5
    """Append to the value; the reply is its length."""


class Step(IntEnum):
    """The steps of a slot move. The reply to each is the slot's resulting state (`slot.View`)."""

    PREPARE = 16
    FILL = 17
    OWN = 18
    CANCEL = 19
    FREEZE = 20
    """Stop serving the slot. The data is the receiving group's number, in GROUP_BYTES bytes."""
    DROP = 21
    THAW = 22


class Code(IntEnum):
    """Kinds of replies."""

    DONE = 0
    ABSENT = 1
    """There is no such key."""
    MOVED = 2
    """The slot went to another group, whose number is the data."""
    MIGRATING = 3
    """The slot is frozen here, and is moving to the group whose number is the data. The client asks there next."""
    IMPORTING = 4
    """The slot is still moving to this group. The client retries at the owner in its map, which may still serve it."""
    NOT_HERE = 5
    """The slot is not here; the meta group knows where it is."""
    SESSION_EXPIRED = 6
    """The slot does not know the session. This attempt did nothing, but an earlier one may have been applied."""
    REPLY_FORGOTTEN = 7
    """The request is older than the session's kept replies. This attempt did nothing; an earlier one may have
    applied.
    """
    NOT_A_NUMBER = 8
    TOO_LARGE = 9
    """The key or the value would be too long, or the group too full."""
    NONSENSE = 10
    """The bytes are not a command that this version knows."""


class Operation(NamedTuple):
    """A client's request.

    `session` is 0 for none. `number` is the request's number in the session. `low` is the lowest number whose reply the
    client still awaits.
    """

    kind: Kind
    key: bytes
    argument: bytes = b""
    session: int = 0
    number: int = 0
    low: int = 0

    def encode(self) -> bytes:
        """Encode this operation."""
        head = _OPERATION.pack(FORMAT, self.kind, self.session, self.number, self.low, len(self.key))
        return head + self.key + self.argument


class Order(NamedTuple):
    """A mover's command: one step of move `number` for `slot`."""

    step: Step
    slot: int
    number: int
    data: bytes = b""

    def encode(self) -> bytes:
        """Encode this order."""
        return _ORDER.pack(FORMAT, self.step, self.slot, self.number) + self.data


class Reply(NamedTuple):
    """The reply to a command or a query."""

    code: Code
    data: bytes = b""

    def encode(self) -> bytes:
        """Encode this reply."""
        return bytes((self.code,)) + self.data

    @staticmethod
    def decode(data: bytes) -> Reply:
        """Read what `encode` wrote. Raises ValueError."""
        if not data:
            raise ValueError("expected a reply, got nothing")
        return Reply(Code(data[0]), data[1:])


def decode_command(data: bytes) -> Operation | Order:
    """Decode an operation or an order. Raises ValueError if `data` is malformed."""
    try:
        form, kind = _HEAD.unpack_from(data)
        if form != FORMAT:
            raise ValueError(f"expected a command of format {FORMAT}, got {form}")
        if kind < Step.PREPARE:
            _, _, session, number, low, length = _OPERATION.unpack_from(data)
            middle = _OPERATION.size + length
            if not length or middle > len(data):
                raise ValueError("expected a key, got none, or a part of it")
            return Operation(Kind(kind), data[_OPERATION.size : middle], data[middle:], session, number, low)
        _, _, slot, number = _ORDER.unpack_from(data)
    except error:
        raise ValueError("the command is cut short") from None
    if slot >= SLOTS:
        raise ValueError(f"expected a slot below {SLOTS}, got {slot}")
    if kind == Step.FREEZE and len(data) != _ORDER.size + GROUP_BYTES:
        raise ValueError("expected the number of a group")
    return Order(Step(kind), slot, number, data[_ORDER.size :])
