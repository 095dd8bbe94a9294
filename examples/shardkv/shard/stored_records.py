"""StoredRecords: the records of one slot as rows of a database. Only their number, size and sums are in memory."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from struct import Struct
from typing import Final

from .records import BUCKETS, SUM_BYTES, BaseRecords, count
from .table import CachedTable, after

PREFIX: Final = Struct(">HQ")
"""Prefix of each record's key: the slot, and its generation, which rises each time this replica discards its rows."""
_COUNTS: Final = Struct(">QQQ")


class StoredRecords(BaseRecords):
    """A slot's records, stored as rows with a common prefix. `discard` is called with a prefix to delete."""

    __slots__ = ("_count", "_discard", "_generation", "_slot", "_sums", "_table", "prefix")

    def __init__(self, table: CachedTable, discard: Callable[[bytes], None], slot: int, figures: bytes = b"") -> None:
        """Restore the counters from `figures`, the output of the `figures` method; empty for a new slot."""
        self._table = table
        self._discard = discard
        self._slot = slot
        figures = figures.ljust(_COUNTS.size + BUCKETS * SUM_BYTES, b"\0")
        self._generation: int
        self._count: int
        self._generation, self._count, self.size = _COUNTS.unpack_from(figures)
        self._sums = bytearray(figures[_COUNTS.size :])
        self.prefix = PREFIX.pack(slot, self._generation)
        self.is_shared = False

    def __len__(self) -> int:
        return self._count

    def figures(self) -> bytes:
        """Encode the generation, count, size and sums, to be stored with the changed rows."""
        return _COUNTS.pack(self._generation, self._count, self.size) + self._sums

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None."""
        return self._table.get(self.prefix + key)

    def put(self, key: bytes, value: bytes) -> None:
        """Write a record, replacing any existing one."""
        if (old := self.get(key)) is not None:
            self.note(key, old, -1)
        self.note(key, value, 1)
        self._table.put(self.prefix + key, value)

    def delete(self, key: bytes) -> bool:
        """Delete a record; return False if there is none."""
        if (old := self.get(key)) is not None:
            self.note(key, old, -1)
            self._table.put(self.prefix + key, None)
        return old is not None

    def note(self, key: bytes, value: bytes, sign: int) -> None:
        """Add a row to the count, size and sums, or subtract it if `sign` is -1."""
        count(self._sums, key, value, sign)
        self._count += sign
        self.size += sign * (len(key) + len(value))

    def range(self, begin: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Return the records with `begin` <= key < `end`, in order. An empty `end` means no upper bound."""
        if not self._count:
            return iter(())
        rows = self._table.items(self.prefix + begin, self.prefix + end if end else after(self.prefix))
        return ((key[PREFIX.size :], value) for key, value in rows)

    def sums(self) -> bytes:
        """Return the sum of each bucket, in SUM_BYTES each."""
        return bytes(self._sums)

    def emptied(self) -> StoredRecords:
        """Schedule these rows for deletion, and return empty records with the next generation's prefix.

        If there are no rows, return `self`.
        """
        if not self._count:
            return self
        self._discard(self.prefix)
        return StoredRecords(self._table, self._discard, self._slot, _COUNTS.pack(self._generation + 1, 0, 0))
