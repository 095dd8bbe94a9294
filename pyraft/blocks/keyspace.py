"""Keyspace stores sorted keys with their values and revisions.

The store's revision starts at FIRST_REVISION and increases by one with each command that changes something. A key has
the revision of the command that last wrote it. So within a store's lifetime, the same revision of a key means the same
value.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from hashlib import blake2b
from typing import Final

from sortedcontainers import SortedList

from pyraft.blocks.history import Event, History

FIRST_REVISION: Final = 1
"""The revision of an empty store. Revision 0 means that a key is absent."""

DIGEST_BYTES: Final = 16
PAIR_BYTES: Final = 240
"""The memory overhead in bytes that is counted for each key, in addition to the length of the key and value."""

Pair = tuple[bytes, int, int]
"""(value, revision, hash of key, revision and value). A plain tuple, so the garbage collector can skip millions."""

_HASHED: Final = struct.Struct(">IQ")


class Keyspace:
    """An in-memory key-value store that keeps each key's revision and a history of changes.

    Attributes:
        size: The size of all keys and values in bytes, plus an overhead of `PAIR_BYTES` for each key.
    """

    __slots__ = ("hashes_sum", "history", "keys", "on_forget", "pairs", "revision", "size")

    def __init__(self, revision: int = FIRST_REVISION, history: History | None = None) -> None:
        self.revision = revision
        self.history = history if history is not None else History(revision + 1)
        self.pairs: dict[bytes, Pair] = {}
        self.keys: SortedList[bytes] = SortedList()
        self.size = 0
        self.hashes_sum = 0
        self.on_forget: Callable[[list[Event]], None] | None = None
        """An optional callback that receives the events dropped from the history. It is not part of the replicated
        state.
        """

    def revision_of(self, key: bytes) -> int:
        """Return the revision at which `key` was last written; 0 if it is absent."""
        pair = self.pairs.get(key)
        return pair[1] if pair is not None else 0

    def growth(self, key: bytes, value: bytes) -> int:
        """Return the number of bytes by which the store would grow if `key` were set to `value`."""
        before = self.pairs.get(key)
        return PAIR_BYTES + len(key) + len(value) if before is None else len(value) - len(before[0])

    def size_of(self, key: bytes) -> int:
        """Return the number of bytes that deleting `key` would free."""
        pair = self.pairs.get(key)
        return PAIR_BYTES + len(key) + len(pair[0]) if pair is not None else 0

    def put(self, key: bytes, value: bytes, revision: int) -> None:
        """Set `key` to `value`, and record `revision` as the revision at which the key was last written."""
        if self._set(key, value, revision):
            self.keys.add(key)

    def delete(self, key: bytes) -> bool:
        """Delete a key; return False if it was not there."""
        pair = self.pairs.pop(key, None)
        if pair is None:
            return False
        self.keys.remove(key)
        self.size -= PAIR_BYTES + len(key) + len(pair[0])
        self.hashes_sum -= pair[2]
        return True

    def fill(self, pairs: Iterator[tuple[bytes, bytes, int]]) -> None:
        """Load saved `(key, value, revision)` tuples. Keys must be unique, and load fastest in sorted order."""
        for key, value, revision in pairs:
            self._set(key, value, revision)
        self.keys = SortedList(self.pairs)

    def note(self, events: list[Event]) -> list[Event] | None:
        """Increase the store's revision by one, and add `events` to the history as the changes of that revision.

        Returns:
            The old events that were dropped from the history to make room, or None if none were dropped.
        """
        self.revision += 1
        forgotten = self.history.add(events)
        if forgotten and self.on_forget is not None:
            self.on_forget(forgotten)
        return forgotten

    def advance(self, to: int) -> None:
        """Raise the store's revision to `to`, and clear the history of changes.

        The new history begins after `to`, because another store may have used the skipped revisions. The call does
        nothing if the store has already reached that revision.
        """
        if to > self.revision:
            self.revision = to
            self.history = History(to + 1)

    def digest(self) -> bytes:
        """Return a checksum of the store's content and revision, in constant time. The history is not included."""
        total = self.hashes_sum + (self.revision << 64)
        return (total % (1 << 8 * DIGEST_BYTES)).to_bytes(DIGEST_BYTES)

    def _set(self, key: bytes, value: bytes, revision: int) -> bool:
        """Write a value; return True if the key is new."""
        before = self.pairs.get(key)
        hash = self._hash(key, value, revision)
        self.pairs[key] = (value, revision, hash)
        if before is None:
            self.size += PAIR_BYTES + len(key) + len(value)
            self.hashes_sum += hash
            return True
        self.size += len(value) - len(before[0])
        self.hashes_sum += hash - before[2]
        return False

    def _hash(self, key: bytes, value: bytes, revision: int) -> int:
        """Return one key's contribution to the digest. It must never change, because different releases compare
        digests.
        """
        hash = blake2b(_HASHED.pack(len(key), revision) + key, digest_size=DIGEST_BYTES)
        hash.update(value)
        return int.from_bytes(hash.digest())
