"""ClientNumber: the id by which a group recognises the retry of a client's request."""

from __future__ import annotations

from typing import Final, NamedTuple

_MAX_NUMBER: Final = 2**64 - 1


def check_number(name: str, value: int) -> None:
    """Raise TypeError or ValueError unless `value` fits an unsigned 64-bit field."""
    if not isinstance(value, int):
        raise TypeError(f"expected {name} as an int, got {type(value).__name__}")
    if not 0 <= value <= _MAX_NUMBER:
        raise ValueError(f"expected {name} as a number from 0 to 2^64 - 1, got {value!r:.60}")


class _ClientNumber(NamedTuple):
    session: int
    number: int
    low: int = 0


class ClientNumber(_ClientNumber):
    """Identifies a request within a client session, so that a retry is applied only once.

    The constructor validates the numbers, because they usually come from a client. The inherited `_make` does not, and
    is meant for numbers that were decoded from 8 bytes each.

    Attributes:
        session: The number that `Group.register_client` returned.
        number: The number of the request within the session. A retry must use the same number.
        low: The lowest request number whose reply the client still needs. The group deletes older replies.

    Raises:
        TypeError: An argument is not an `int`.
        ValueError: An argument is not between 0 and 2^64 - 1.

    Example:
        ```python
        reply = await group.propose(b"5", client=ClientNumber(session, 1))
        ```
    """

    __slots__ = ()

    def __new__(cls, session: int, number: int, low: int = 0) -> ClientNumber:
        for name, value in (("session", session), ("number", number), ("low", low)):
            check_number(name, value)
        return cls._make((session, number, low))
