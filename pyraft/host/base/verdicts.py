"""Verdict: the entry that says what becomes of a request which has failed (`pyraft.host.replica.skipping.rules`).

    version | 2 | key | 1 to skip, 0 to run

A key names a request on every member alike: its entry's index, and its position among the entry's commands.
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

from pyraft.host.base.requests import VERSION

_HEAD: Final = bytes((VERSION, 2))
_BODY: Final = struct.Struct(">Q?")
_POSITION_BITS: Final = 16


class Verdict(NamedTuple):
    """Skip the request `key`, or run it."""

    key: int
    skips: bool

    def encode(self) -> bytes:
        """Return it as the data of an entry."""
        return _HEAD + _BODY.pack(*self)


def decode_verdict(data: bytes) -> Verdict | None:
    """Read the data of an entry; None if it is no verdict."""
    is_verdict = len(data) == len(_HEAD) + _BODY.size and data.startswith(_HEAD)
    return Verdict(*_BODY.unpack_from(data, len(_HEAD))) if is_verdict else None


def key_of(index: int, position: int = 0) -> int:
    """Return the key of a request. Keys are in the order of the log."""
    return index << _POSITION_BITS | position


def index_of(key: int) -> int:
    """Return the index of the entry that has the request."""
    return key >> _POSITION_BITS
