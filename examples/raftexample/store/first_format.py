"""Commands and snapshots of the first version, which had no revisions. Nothing writes them any more.

    command     1 (put) or 2 (delete) | length of the key | key | value
    snapshot    "kv1" | (length of the key | length of the value | key | value) ...

Loading an old snapshot and replaying the old commands must give the same state. So these
commands change neither the store's revision nor its history: all that they write has FIRST_REVISION.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final

from .contents import FIRST_REVISION, PAIR_BYTES, Contents

MAGIC: Final = b"kv1\n"

_COMMAND: Final = struct.Struct(">BI")
_PAIR: Final = struct.Struct(">II")
_PUT: Final = 1
_DELETE: Final = 2

DONE: Final = b""
FULL: Final = b"the store is full"
NONSENSE: Final = b"expected a command of a key-value store"


def apply(contents: Contents, data: bytes, max_bytes: int) -> bytes:
    """Apply a first-version command and return the reply that version gave."""
    if len(data) < _COMMAND.size:
        return NONSENSE
    operation, length = _COMMAND.unpack_from(data)
    key, value = data[_COMMAND.size : _COMMAND.size + length], data[_COMMAND.size + length :]
    if len(key) != length:
        return NONSENSE
    if operation == _DELETE and not value:
        contents.delete(key)
        return DONE
    if operation != _PUT:
        return NONSENSE
    spared = (PAIR_BYTES - _PAIR.size) * (len(contents.pairs) + (key not in contents.pairs))
    if contents.size + contents.growth(key, value) - spared > max_bytes:
        return FULL
    contents.put(key, value, FIRST_REVISION)
    return DONE


def read_snapshot(data: bytes) -> Contents:
    """Decode a first-version snapshot. Raises ValueError if it is truncated."""
    contents = Contents()
    contents.fill(_pairs(data))
    return contents


def _pairs(data: bytes) -> Iterator[tuple[bytes, bytes, int]]:
    position = len(MAGIC)
    while position < len(data):
        if position + _PAIR.size > len(data):
            raise ValueError("the snapshot is cut short")
        key_length, value_length = _PAIR.unpack_from(data, position)
        middle = position + _PAIR.size + key_length
        position = middle + value_length
        if position > len(data):
            raise ValueError("the snapshot is cut short")
        yield data[middle - key_length : middle], data[middle:position], FIRST_REVISION
