"""SqliteDatabase: the rows of a shard group in SQLite (`durable.Database`)."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from sqlite3 import Connection
from typing import Final

from pyraft.host import Request, SnapshotReader, SqliteStateMachine

from .snapshot import Pairs

_PUT: Final = "INSERT INTO rows VALUES (?, ?) ON CONFLICT (key) DO UPDATE SET value = excluded.value"


class _Rows:
    """Reads the `rows` table through one connection."""

    connection: Connection

    def items(self, first: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows with `first` <= key < `end`."""
        query = "SELECT key, value FROM rows WHERE key >= ? AND key < ? ORDER BY key"
        with closing(self.connection.execute(query, (first, end))) as cursor:
            yield from cursor


class SqliteDatabase(_Rows, SqliteStateMachine):
    """One table of keys and values."""

    schema = """
        PRAGMA cache_size = -8192;
        PRAGMA cache_spill = 1; -- Stay within cache_size. That is safe on any SQLite, as a shard never rolls back.
        PRAGMA secure_delete = FAST;
        CREATE TABLE IF NOT EXISTS rows (key BLOB PRIMARY KEY, value BLOB NOT NULL);
    """

    def apply_request(self, connection: Connection, request: Request) -> bytes:
        """Unused: a shard never rolls back or catches database errors, so it needs no savepoints."""
        raise NotImplementedError

    def begin(self) -> None:
        """Open the transaction by applying an empty batch."""
        self.apply([])

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None."""
        rows = self.connection.execute("SELECT value FROM rows WHERE key = ?", (key,)).fetchall()
        return rows[0][0] if rows else None

    def write(self, changes: Mapping[bytes, bytes | None]) -> None:
        """Write rows, deleting those whose value is None."""
        self.connection.executemany(_PUT, [row for row in changes.items() if row[1] is not None])
        if deleted := [(key,) for key, value in changes.items() if value is None]:
            self.connection.executemany("DELETE FROM rows WHERE key = ?", deleted)

    def freeze(self) -> _Frozen:
        """Return a point-in-time view of the last saved state."""
        return _Frozen(self)

    def replace(self, reader: SnapshotReader, rows: Pairs) -> None:
        """Replace all rows with those of a snapshot."""
        self.rebuild(reader, lambda connection: connection.executemany(_PUT, rows))


class _Frozen(_Rows):
    def __init__(self, database: SqliteDatabase) -> None:
        self._captured = database.capture()

    @contextmanager
    def reading(self) -> Iterator[_Rows]:
        with self._captured.reading() as self.connection:
            yield self

    def close(self) -> None:
        self._captured.close()
