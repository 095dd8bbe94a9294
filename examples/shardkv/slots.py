"""Slots: the partitions of the key space. A key's slot never changes, but a slot's owner can."""

from __future__ import annotations

from typing import Final
from zlib import crc32

SLOTS: Final = 1024
"""The number of slots. It must never change, since keys would hash to different slots."""

META: Final = 0
"""The meta group's number. It stores no pairs, so as a slot's owner it means "unassigned"."""


def slot_of(key: bytes) -> int:
    """Return the slot of `key`.

    If the key has non-empty text between its first `{` and the next `}`, only that text is hashed. So `{user7}name` and
    `{user7}mail` share a slot.
    """
    begin = key.find(b"{")
    if begin >= 0 and (end := key.find(b"}", begin)) > begin + 1:
        key = key[begin + 1 : end]
    return crc32(key) % SLOTS
