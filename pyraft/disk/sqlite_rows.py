"""SqliteRows: writes the rows of a SQLite log, within a transaction that its caller begins and commits."""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence

from pyraft.disk.entry_table import ENTRY_TABLES
from pyraft.disk.identity import Identity
from pyraft.disk.interface import Record
from pyraft.disk.tables import FORMAT, TABLES, checksum
from pyraft.disk.transaction import Contents, Transaction
from raftpb import Entry, Snapshot, encode_conf_state


class SqliteRows:
    """Implements a Transaction's `Rows` interface on the SQLite tables that `pyraft.disk.tables` describes."""

    def __init__(self, connection: sqlite3.Connection, format: int) -> None:
        self._connection = connection
        self._format = format
        self._entries = ENTRY_TABLES[format](connection)
        self._last: dict[int, tuple[int, int]] = {}
        """A cache of the index and term of each group's last added entry, which every append looks up."""

    def roll_back(self) -> None:
        """Roll back the transaction, unless SQLite already has, and reset the caches."""
        self._connection.rollback()
        self._entries = ENTRY_TABLES[self._format](self._connection)
        self._last.clear()

    def term_at(self, group: int, index: int) -> int | None:
        """Return the term of an entry; None if there is no such entry."""
        last = self._last.get(group)
        if last is not None and last[0] == index:
            return last[1]
        return self._entries.term_at(group, index)

    def delete_entries(self, group: int, first: int, last: int) -> None:
        """Delete the group's entries with indexes in [first, last]."""
        self._last.pop(group, None)
        self._entries.delete(group, first, last)

    def add_entries(self, group: int, entries: list[Entry]) -> None:
        """Append `entries` to the group's log."""
        self._entries.add(group, entries)
        if entries:
            self._last[group] = (entries[-1].index, entries[-1].term)

    def put_snapshot(self, group: int, snapshot: Snapshot) -> None:
        """Store the group's snapshot, replacing the previous one."""
        numbers = (group, snapshot.metadata.index, snapshot.metadata.term)
        contents = (encode_conf_state(snapshot.metadata.conf_state), snapshot.data)
        row = (*numbers, *contents, checksum("snapshots", numbers, *contents))
        self._connection.execute("REPLACE INTO snapshots VALUES (?, ?, ?, ?, ?, ?)", row)

    def delete_snapshot(self, group: int) -> None:
        """Delete the group's snapshot."""
        self._connection.execute("DELETE FROM snapshots WHERE group_id = ?", (group,))

    def write_summaries(self, transaction: Transaction, before: Contents, sequence: int) -> None:
        """Write the changes of `transaction` other than entries and snapshots, and its `sequence` number."""
        run = self._connection.execute
        for group, record in transaction.groups.items():
            name = record.name.encode()
            crc = checksum("group_records", (group, record.founding, record.is_destroyed), name)
            row = (group, record.name, record.founding, record.is_destroyed, crc)
            run("REPLACE INTO group_records VALUES (?, ?, ?, ?, ?)", row)
            if record.is_destroyed:
                run("DELETE FROM logs WHERE group_id = ?", (group,))
        for group, log in transaction.logs.items():
            numbers = (group, log.term, log.vote, log.commit, log.offset, log.offset_term, log.last)
            run("REPLACE INTO logs VALUES (?, ?, ?, ?, ?, ?, ?, ?)", (*numbers, checksum("logs", numbers)))
        if transaction.nodes != before.nodes:
            text = transaction.nodes
            run("REPLACE INTO nodes VALUES (1, ?, ?)", (text, checksum("nodes", (), text.encode())))
        groups = before.groups
        group_count = len(groups) + sum(group not in groups for group in transaction.groups)
        write_identity(self._connection, self._format, transaction.identity, group_count, sequence)


def write_identity(
    connection: sqlite3.Connection, format: int, identity: Identity, group_count: int, sequence: int
) -> None:
    """Write the `identity` row, which also holds the group count and the transaction's sequence number."""
    numbers = (identity.node, identity.directory, identity.incarnation, group_count, sequence)
    crc = checksum("identity", (format, *numbers), identity.cluster.encode(), identity.cluster_id.encode())
    row = (1, format, identity.cluster, identity.cluster_id, *numbers, crc)
    connection.execute("REPLACE INTO identity VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)", row)


def create_tables(connection: sqlite3.Connection, identity: Identity, records: Sequence[Record] = ()) -> None:
    """Make the tables of a new log, which holds `records` as its first transaction."""
    for statement in TABLES[FORMAT].values():
        connection.execute(statement)
    rows = SqliteRows(connection, FORMAT)
    empty = Contents(identity)
    transaction = Transaction(empty, rows)
    for record in records:
        transaction.add(record)
    rows.write_summaries(transaction, empty, 1)
