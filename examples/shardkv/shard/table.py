"""Table: rows by key, and a cache in front of them.

A write reads its session and its pair twice, and one batch of requests may write the same session many times. One
database call costs more than the rest of a request.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final, Protocol

_CACHE_BYTES: Final = 4 << 20
_ENTRY_BYTES: Final = 128
"""Memory overhead of a cache entry, besides its key and value."""


class Rows(Protocol):
    """Values by key, in the order of the keys."""

    def items(self, first: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows with `first` <= key < `end`. Do not write while iterating."""
        ...


class Table(Rows, Protocol):
    """Rows that can be changed."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, if there is one."""
        ...

    def write(self, changes: Mapping[bytes, bytes | None]) -> None:
        """Write rows, deleting those whose value is None. Call this only while requests are being applied."""
        ...


def after(prefix: bytes) -> bytes:
    """Return the first key after all that begin with `prefix`."""
    return (int.from_bytes(prefix) + 1).to_bytes(len(prefix))


class CachedTable:
    """A table with its recent rows in memory. Call `flush` at the end of each batch of requests."""

    def __init__(self, table: Table) -> None:
        self._table = table
        self._known: dict[bytes, bytes | None] = {}
        self._unwritten: dict[bytes, bytes | None] = {}
        self._bytes = 0

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, if there is one."""
        if key in self._known:
            return self._known[key]
        value = self._table.get(key)
        self._keep(key, value)
        return value

    def put(self, key: bytes, value: bytes | None) -> None:
        """Write a row; with None, delete it."""
        self._keep(key, value)
        self._unwritten[key] = value

    def _keep(self, key: bytes, value: bytes | None) -> None:
        if self._bytes > _CACHE_BYTES:
            self.flush()
            self._known.clear()
            self._bytes = 0
        old = self._known.get(key)
        self._bytes += len(value or b"") + (len(key) + _ENTRY_BYTES if old is None else -len(old))
        self._known[key] = value

    def items(self, first: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Flush, then yield the rows with `first` <= key < `end`."""
        self.flush()
        return self._table.items(first, end)

    def flush(self) -> None:
        """Write the buffered changes to the underlying table."""
        if self._unwritten:
            self._table.write(self._unwritten)
            self._unwritten = {}
