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
"""A request that changes nothing, at any level."""

_HEAD: Final = Struct(">BB")
_OPERATION: Final = Struct(">BBQQQI")
_ORDER: Final = Struct(">BBHQ")


class Kind(IntEnum):
    """Operations on a key."""

    OPEN = 1
    """Open a session in the key's slot; the reply is its number. From level 3 on, the argument is a nonce."""
    PUT = 2
    DELETE = 3
    """The reply is 1, or 0 if the key was absent."""
    ADD = 4
    """Add a decimal number to the value, 0 if absent; the reply is the sum."""
    APPEND = 5
    """Append to the value; the reply is its length."""


class Step(IntEnum):
    """The steps of a move, on its slot. The reply to each is the slot as it is then (`slot.View`)."""

    PREPARE = 16
    FILL = 17
    OWN = 18
    CANCEL = 19
    FREEZE = 20
    """The data is the number of the group to which the slot goes, in GROUP_BYTES."""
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
    """The slot is on its way to another group, whose number is the data: ask there, again and again."""
    IMPORTING = 4
    """The slot is on its way here: ask again."""
    NOT_HERE = 5
    """The slot is not here; the meta group knows where it is."""
    SESSION_EXPIRED = 6
    """The slot does not know the session. Nothing was done now; an earlier attempt may have been."""
    REPLY_FORGOTTEN = 7
    """No reply is kept any more: it was done before, or comes after too many later ones. Nothing was done now."""
    NOT_A_NUMBER = 8
    TOO_LARGE = 9
    """The key or the value would be too long, or the group too full."""
    NONSENSE = 10
    """The bytes are no command of this version."""


class Operation(NamedTuple):
    """A request of a client. `session`: 0 for none; `number`: that of the request in the session; `low`: the lowest
    number whose reply the client still waits for.
    """

    kind: Kind
    key: bytes
    argument: bytes = b""
    session: int = 0
    number: int = 0
    low: int = 0

    def encode(self) -> bytes:
        """Return it as bytes."""
        head = _OPERATION.pack(FORMAT, self.kind, self.session, self.number, self.low, len(self.key))
        return head + self.key + self.argument


class Order(NamedTuple):
    """One step of move `number`, on its slot."""

    step: Step
    slot: int
    number: int
    data: bytes = b""

    def encode(self) -> bytes:
        """Return it as bytes."""
        return _ORDER.pack(FORMAT, self.step, self.slot, self.number) + self.data


class Reply(NamedTuple):
    """The reply to a command, or to a question."""

    code: Code
    data: bytes = b""

    def encode(self) -> bytes:
        """Return it as bytes."""
        return bytes((self.code,)) + self.data

    @staticmethod
    def decode(data: bytes) -> Reply:
        """Read what `encode` wrote. Raises ValueError."""
        if not data:
            raise ValueError("expected a reply, got nothing")
        return Reply(Code(data[0]), data[1:])


def decode_command(data: bytes) -> Operation | Order:
    """Read an operation or an order. Raises ValueError for bytes that are none."""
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
