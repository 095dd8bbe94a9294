"""The `entries` table of a SQLite log: how each format maps a group and an index to a row.

Format 2 uses both as the key of a WITHOUT ROWID table, in which a row above 1,000 bytes takes a page of its own.

Format 3 computes a rowid from them, so that a commit need not update a second b-tree. Both numbers have 63 bits, so a
log is divided into spans of 2**32 indexes, and `entry_spans` numbers the spans that were ever written to. The rowid is
the span's number, followed by the low 32 bits of the index. An entry's checksum covers its group and index, and thereby
the rowid.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from typing import Final

from pyraft.disk.tables import CRC_BIAS, SPAN, checksum, entry_checksum
from raftpb import Entry


class EntriesByKey:
    """Access to the `entries` table in format 2, which is keyed by group and index."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection = connection

    def term_at(self, group: int, index: int) -> int | None:
        """Return the term of an entry; None if it is not there."""
        query = "SELECT term FROM entries WHERE group_id = ? AND idx = ?"
        row = self._connection.execute(query, (group, index)).fetchone()
        return None if row is None else int(row[0])

    def delete(self, group: int, first: int, last: int) -> None:
        """Delete the group's entries with indexes in [first, last]."""
        query = "DELETE FROM entries WHERE group_id = ? AND idx BETWEEN ? AND ?"
        self._connection.execute(query, (group, first, last))

    def add(self, group: int, entries: list[Entry]) -> None:
        """Insert entries, whose indexes must not be in the table yet."""
        rows = []
        for entry in entries:
            numbers = (group, entry.index, entry.term, int(entry.type))
            rows.append((*numbers, entry.data, entry_checksum(*numbers, entry.data)))
        self._connection.executemany("INSERT INTO entries VALUES (?, ?, ?, ?, ?, ?)", rows)


class EntriesByRowid:
    """Access to the `entries` table in format 3, which is keyed by a computed rowid."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection = connection
        self._spans: dict[int, dict[int, int]] = {}
        """The first rowid of each span of 2**32 indexes, by group and by the span's first index."""
        self._next_span = 0
        for group, start, number in connection.execute("SELECT group_id, start, number FROM entry_spans"):
            self._note_span(group, start, number)

    def term_at(self, group: int, index: int) -> int | None:
        """Return the term of an entry; None if it is not there."""
        for rowid, _ in self._rowids(group, index, index):
            if row := self._connection.execute("SELECT term FROM entries WHERE id = ?", (rowid,)).fetchone():
                return int(row[0])
        return None

    def delete(self, group: int, first: int, last: int) -> None:
        """Delete the group's entries with indexes in [first, last]."""
        self._connection.executemany("DELETE FROM entries WHERE id BETWEEN ? AND ?", self._rowids(group, first, last))

    def add(self, group: int, entries: list[Entry]) -> None:
        """Insert entries, whose indexes must not be in the table yet."""
        spans = self._spans.setdefault(group, {})
        rows = []
        for entry in entries:
            offset = entry.index % SPAN
            start = entry.index - offset
            if start not in spans:
                self._add_span(group, start)
            kind = int(entry.type)
            crc = entry_checksum(group, entry.index, entry.term, kind, entry.data)
            rows.append((spans[start] + offset, entry.term, kind, entry.data, crc - CRC_BIAS))
        self._connection.executemany("INSERT INTO entries VALUES (?, ?, ?, ?, ?)", rows)

    def _rowids(self, group: int, first: int, last: int) -> Iterator[tuple[int, int]]:
        """Yield the lowest and the highest rowid that the indexes [first, last] have in each span."""
        for start, rowid in self._spans.get(group, {}).items():
            low = max(first - start, 0)
            high = min(last - start, SPAN - 1)
            if low <= high:
                yield rowid + low, rowid + high

    def _add_span(self, group: int, start: int) -> None:
        numbers = (group, start, self._next_span)
        row = (*numbers, checksum("entry_spans", numbers))
        self._connection.execute("INSERT INTO entry_spans VALUES (?, ?, ?, ?)", row)
        self._note_span(*numbers)

    def _note_span(self, group: int, start: int, number: int) -> None:
        self._spans.setdefault(group, {})[start] = number * SPAN
        self._next_span = max(self._next_span, number + 1)


ENTRY_TABLES: Final[dict[int, type[EntriesByKey | EntriesByRowid]]] = {2: EntriesByKey, 3: EntriesByRowid}
"""The class that accesses the `entries` table, by format version."""
