"""ClientNumber: the name by which a group recognises a client's request when it is sent again."""

from __future__ import annotations

from typing import Final, NamedTuple

_MAX_NUMBER: Final = 2**64 - 1


def check_number(name: str, value: int) -> None:
    """Raise TypeError or ValueError unless `value` has a place in a request."""
    if not isinstance(value, int):
        raise TypeError(f"expected {name} as an int, got {type(value).__name__}")
    if not 0 <= value <= _MAX_NUMBER:
        raise ValueError(f"expected {name} as a number from 0 to 2^64 - 1, got {value!r:.60}")


class _ClientNumber(NamedTuple):
    session: int
    number: int
    low: int = 0


class ClientNumber(_ClientNumber):
    """A client's own name for a request. `low`: the least number that it still wants a reply to.

    All three come from outside, so they are checked here. Raises TypeError, ValueError. `_make` checks nothing: it is
    for numbers that were read from 8 bytes each.
    """

    __slots__ = ()

    def __new__(cls, session: int, number: int, low: int = 0) -> ClientNumber:
        for name, value in (("session", session), ("number", number), ("low", low)):
            check_number(name, value)
        return cls._make((session, number, low))
