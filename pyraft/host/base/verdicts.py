"""Verdict: the log entry that decides to skip or run a failed request (`pyraft.host.replica.skipping.rules`).

    version | 2 | key | 1 to skip, 0 to run

A key identifies a request on all members: it combines the entry's index and the position among the entry's commands.
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

from pyraft.host.base.requests import VERSION

_HEAD: Final = bytes((VERSION, 2))
_BODY: Final = struct.Struct(">Q?")
_POSITION_BITS: Final = 16


class Verdict(NamedTuple):
    """The logged decision to skip, or to run, the failed request `key`."""

    key: int
    skips: bool

    def encode(self) -> bytes:
        """Serialize the verdict as the data of a log entry."""
        return _HEAD + _BODY.pack(*self)


def decode_verdict(data: bytes) -> Verdict | None:
    """Parse the data of a log entry; return None if it is not a verdict."""
    is_verdict = len(data) == len(_HEAD) + _BODY.size and data.startswith(_HEAD)
    return Verdict(*_BODY.unpack_from(data, len(_HEAD))) if is_verdict else None


def key_of(index: int, position: int = 0) -> int:
    """Return the key of the request at `position` in entry `index`. Keys sort in log order."""
    return index << _POSITION_BITS | position


def index_of(key: int) -> int:
    """Return the index of the entry that has the request."""
    return key >> _POSITION_BITS
