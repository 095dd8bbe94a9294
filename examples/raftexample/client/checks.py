"""Checks of a client's arguments. A wrong type raises TypeError and a wrong value ValueError, before any request."""

from __future__ import annotations

from contextlib import suppress

from pyraft.user_input import InputError
from pyraft.util.arguments import as_int, check_is_number


def as_bytes(name: str, data: bytes | str) -> bytes:
    """Return text or a buffer as bytes, which cannot change between attempts."""
    if isinstance(data, str):
        return data.encode()
    if type(data) is bytes:
        return data
    with suppress(TypeError):
        if (view := memoryview(data)).ndim:  # A number of numpy is a buffer too, without a dimension.
            return view.tobytes()
    raise TypeError(f"the {name} is of type {type(data).__name__}; expected bytes or text, such as that of json.dumps")


def as_key(key: bytes | str) -> bytes:
    """Return a key as bytes."""
    if data := as_bytes("key", key):
        return data
    raise InputError("the key is empty")


def as_prefix(prefix: bytes | str | None) -> bytes:
    """Return a prefix as bytes. None stands for all keys."""
    return b"" if prefix is None else as_bytes("prefix", prefix)


def as_whole(name: str, number: int, least: int = 0) -> int:
    """Return a time to live, a revision or an id as an int."""
    if isinstance(number, bool):
        raise TypeError(f"{name} is {number}; expected a whole number")
    whole = number if type(number) is int else as_int(name, number)
    if not least <= whole < 2**63:
        raise InputError(f"{name} is {whole}; expected a number from {least} to 2**63 - 1")
    return whole


def as_id(name: str, id: int | str) -> int:
    """Return a revision or the id of a lease as an int. It may come as the digits that `ctl` has printed."""
    if isinstance(id, str):
        if not (id.isascii() and id.isdigit()):
            raise InputError(f"{name} is {id!r:.60}; expected a whole number")
        id = int(id)
    return as_whole(name, id)


def as_seconds(name: str, seconds: float) -> float:
    """Return a duration as a float. It may be infinite."""
    if type(seconds) is not float:
        check_is_number(name, seconds)
    if not seconds >= 0:
        raise InputError(f"{name} is {seconds}; expected 0 or more seconds")
    return float(seconds)
