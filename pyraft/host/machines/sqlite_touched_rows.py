"""TouchedRows: digests of the rows that some statements have written to, to compare before and after a rollback.

The sqlite3 module has no hook for changed rows, so TEMP triggers report their primary keys. A table is read whole if it
has no primary key, or if many of its rows were touched.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Sequence
from hashlib import blake2b
from itertools import count
from typing import Final

from pyraft.host.machines.sqlite_connection import StateConnection

_MAX_KEYS: Final = 10_000
_EVENTS: Final = {"INSERT": ("new",), "UPDATE": ("old", "new"), "DELETE": ("old",)}


class TouchedRows:
    """Follows the writes of one transaction to the tables of the database `main`."""

    def __init__(self, connection: StateConnection) -> None:
        self._connection = connection
        self._tables: list[str] = []
        self._keys: dict[int, set[tuple[object, ...]]] = {}
        """The encoded keys of the touched rows, by the position in `_tables`. A table without them is read whole."""

    def follow(self, table: str) -> None:
        """Call this before each statement that may write to `table`, since a rollback drops the triggers."""
        connection = self._connection
        is_new = table not in self._tables
        if is_new:
            self._tables.append(table)
        number, key = self._tables.index(table), self._key_of(table)
        if is_new and key:
            self._keys[number] = set()
        if not key or connection.query("SELECT 1 FROM sqlite_temp_master WHERE name = ?", _trigger(number, "INSERT")):
            return
        connection.finish_cursors()  # A change of the schema would abort them.
        for event, rows in _EVENTS.items():
            calls = "".join(f"SELECT pyraft_touch({number}, {_encoded(f'{row}.{n}' for n in key)});" for row in rows)
            head = f"CREATE TEMP TRIGGER {_trigger(number, event)} AFTER {event} ON main.{_quoted(table)}"
            connection.query(f"{head} BEGIN {calls} END")

    def drop_triggers(self) -> None:
        """Stop following until the next `follow`."""
        self._connection.finish_cursors()
        for number in range(len(self._tables)):
            for event in _EVENTS:
                self._connection.query(f"DROP TRIGGER IF EXISTS temp.{_trigger(number, event)}")

    def digests(self) -> dict[str, int]:
        """Return a digest for each table. It depends neither on the order of the rows nor on hidden rowids."""
        return {table: self._digest(number, table) for number, table in enumerate(self._tables)}

    def note(self, number: int, *key: object) -> None:
        """Take the arguments with which a trigger has called the SQL function `pyraft_touch`."""
        if (keys := self._keys.get(number)) is not None:
            keys.add(key)
            if len(keys) > _MAX_KEYS:
                del self._keys[number]

    def _key_of(self, table: str) -> list[str]:
        """Return the quoted columns of the primary key; none for a view or a virtual table."""
        is_ordinary = self._connection.query("SELECT 1 FROM main.sqlite_master WHERE name = ? AND rootpage", table)
        return self._columns(table, "pk") if is_ordinary else []

    def _columns(self, table: str, condition: str = "1") -> list[str]:
        rows = self._connection.query(f"SELECT name FROM pragma_table_info(?, 'main') WHERE {condition}", table)
        return [_quoted(name) for (name,) in rows]

    def _digest(self, number: int, table: str) -> int:
        if number in self._keys:
            places = zip(self._key_of(table), count(1, 2), count(2, 2))
            same = (f"{n} IS CASE WHEN ?{t} THEN CAST(?{v} AS TEXT) ELSE ?{v} END" for n, t, v in places)
            return self._sum(table, " AND ".join(same), self._keys[number])
        return self.digest_of_all(table)

    def digest_of_all(self, table: str) -> int:
        """Return a digest of all rows of `table`, touched or not."""
        try:
            return self._sum(table)
        except sqlite3.OperationalError:  # A full-text table without content cannot be read, but its shadow tables can.
            listed = self._connection.query("PRAGMA main.table_list")
            shadows = [name for _, name, kind, *_ in listed if kind == "shadow" and name.rpartition("_")[0] == table]
            if not shadows:
                raise
            self._connection.query("SAVEPOINT pyraft_flushed")  # It writes its buffers at a savepoint.
            self._connection.query("RELEASE pyraft_flushed")
            return sum(self._sum(name) for name in shadows if name != f"{table}_data")  # There, FTS5 counts settings.

    def _sum(self, table: str, condition: str = "1", parameters: Iterable[Sequence[object]] = ((),)) -> int:
        sql = f"SELECT {_encoded(self._columns(table))} FROM main.{_quoted(table)} WHERE {condition} -- pyraft"
        with self._connection.allowing_host_statements():
            rows = (row for each in parameters for row in sqlite3.Cursor(self._connection).execute(sql, each))
            return sum(int.from_bytes(blake2b(repr(row).encode(), digest_size=16).digest()) for row in rows)


def _encoded(columns: Iterable[str]) -> str:
    """Return two expressions for each column. As blobs, texts pass a `text_factory` by, and need not be UTF-8."""
    pair = "typeof({0}) = 'text', CASE typeof({0}) WHEN 'text' THEN CAST({0} AS BLOB) ELSE {0} END"
    return ", ".join(map(pair.format, columns))


def _trigger(number: int, event: str) -> str:
    return f"pyraft_{event}_{number}"


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'
