"""The schema of a SQLite log, and the code that reads and verifies its rows.

    identity     one row: the node's identity, the number of groups, the number of the last transaction
    group_records, logs      a row for each group; a destroyed group has none in `logs`
    entries, snapshots       the contents of the groups' logs
    entry_spans  which rows of `entries` belong to which group (`pyraft.disk.entry_table`); not in format 2
    nodes        one row, or none: the text of the last NodesRecord

Every row has a checksum of its table name and values, because SQLite's own check detects a broken b-tree but not a
changed value. Stored counts detect missing rows. A file that fails any check, or lacks a transaction that the mark file
records as durable, is never repaired and never used.
"""

from __future__ import annotations

import sqlite3
import struct
from collections.abc import Sequence
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

from pyraft import MemoryStorage
from pyraft.disk import format_1
from pyraft.disk.directory import DataDirectoryError, as_sqlite_says, damaged, in_use, unusable
from pyraft.disk.identity import Identity
from pyraft.disk.interface import GroupRecord
from pyraft.disk.transaction import Contents, LogSummary, restored
from pyraft.util import native
from pyraft.util.checksum import crc32
from raftpb import DecodeError, Entry, EntryType, Snapshot, SnapshotMetadata, decode_conf_state

FORMAT: Final = 3
"""The format version of a new log. An existing log keeps its format."""

SPAN: Final = 1 << 32
"""The number of log indexes that one row of `entry_spans` covers."""
CRC_BIAS: Final = 1 << 31
"""Format 3 subtracts this from the checksum of an entry, so that SQLite stores it in four bytes and never in six."""

_BINARY: Final = (bytes, bytearray, memoryview)
_entry_type: Final = cache(EntryType)
_ENTRY_HEAD: Final = struct.Struct(">5q")
_ENTRY_SEED: Final = crc32(b"entries")

_TABLES_2: Final = {
    "entries": (
        "CREATE TABLE entries (group_id INTEGER NOT NULL, idx INTEGER NOT NULL, term INTEGER NOT NULL, "
        "type INTEGER NOT NULL, data BLOB NOT NULL, crc INTEGER NOT NULL, PRIMARY KEY (group_id, idx)) WITHOUT ROWID"
    ),
    "group_records": (
        "CREATE TABLE group_records (group_id INTEGER PRIMARY KEY, name TEXT NOT NULL, founding INTEGER NOT NULL, "
        "is_destroyed INTEGER NOT NULL, crc INTEGER NOT NULL)"
    ),
    "identity": (
        "CREATE TABLE identity (id INTEGER PRIMARY KEY, format INTEGER NOT NULL, cluster TEXT NOT NULL, "
        "cluster_id TEXT NOT NULL, node INTEGER NOT NULL, directory INTEGER NOT NULL, incarnation INTEGER NOT NULL, "
        "group_count INTEGER NOT NULL, sequence INTEGER NOT NULL, crc INTEGER NOT NULL)"
    ),
    "logs": (
        "CREATE TABLE logs (group_id INTEGER PRIMARY KEY, term INTEGER NOT NULL, vote INTEGER NOT NULL, "
        '"commit" INTEGER NOT NULL, "offset" INTEGER NOT NULL, offset_term INTEGER NOT NULL, last INTEGER NOT NULL, '
        "crc INTEGER NOT NULL)"
    ),
    "nodes": "CREATE TABLE nodes (id INTEGER PRIMARY KEY, text TEXT NOT NULL, crc INTEGER NOT NULL)",
    "snapshots": (
        "CREATE TABLE snapshots (group_id INTEGER PRIMARY KEY, idx INTEGER NOT NULL, term INTEGER NOT NULL, "
        "conf_state BLOB NOT NULL, data BLOB NOT NULL, crc INTEGER NOT NULL)"
    ),
}
_TABLES_3: Final = _TABLES_2 | {
    "entries": (
        "CREATE TABLE entries (id INTEGER PRIMARY KEY, term INTEGER NOT NULL, type INTEGER NOT NULL, "
        "data BLOB NOT NULL, crc INTEGER NOT NULL)"
    ),
    "entry_spans": (
        "CREATE TABLE entry_spans (group_id INTEGER NOT NULL, start INTEGER NOT NULL, number INTEGER NOT NULL, "
        "crc INTEGER NOT NULL, PRIMARY KEY (group_id, start)) WITHOUT ROWID"
    ),
}
TABLES: Final = {2: _TABLES_2, 3: _TABLES_3}
"""By format and by name, the statement that creates a table."""

_READ_ENTRIES: Final = {
    2: "SELECT * FROM entries{which} ORDER BY group_id, idx",
    3: (
        f"SELECT group_id, start + id % {SPAN}, term, type, data, entries.crc + {CRC_BIAS} "
        "FROM entry_spans CROSS JOIN entries "
        f"ON id BETWEEN number * {SPAN} AND number * {SPAN} + {SPAN - 1}{{which}} ORDER BY group_id, start, id"
    ),
}


class Found(NamedTuple):
    """The verified contents of a SQLite log."""

    contents: Contents
    sequence: int
    """Number of the last transaction."""
    storages: dict[int, MemoryStorage]
    """The logs, by group."""
    format: int = FORMAT


class Reader:
    """Reads and verifies the tables. Raises DataDirectoryError for damaged data, and lets SQLite's errors through."""

    def __init__(self, connection: sqlite3.Connection, path: Path) -> None:
        """`connection` must return TEXT values as bytes."""
        self._run = connection.execute
        self._path = path

    def read(self, mark: int) -> Found | None:
        """Read and verify the whole database; return None if it is new and has no tables.

        `mark` is the number of the last transaction known to be durable, which must be present.
        """
        tables = dict(self._run("SELECT name, sql FROM sqlite_master ORDER BY name").fetchall())
        if not tables and mark == 0:
            return None
        problem = self._run("PRAGMA integrity_check(1)").fetchone()[0]
        if problem != b"ok":
            raise damaged(self._path, as_sqlite_says(f"the integrity check found: {problem.decode(errors='replace')}"))
        self._check_format({name.decode(errors="replace"): sql for name, sql in tables.items()})
        format = self._format()
        identity, group_count, sequence = self._identity(format)
        if sequence < mark:
            raise damaged(
                self._path,
                f"it ends with transaction {sequence}, but {mark} were acknowledged: it, or {self._path.name}-wal, was "
                "cut short, changed, or replaced by an older copy",
            )
        groups = self._groups(group_count)
        logs = self.logs()
        if "entry_spans" in TABLES[format]:
            self._check_spans(sum(log.last - log.offset for log, _ in logs.values()))
        if {group for group, record in groups.items() if not record.is_destroyed} != logs.keys():
            raise damaged(self._path, "the tables logs and group_records name different groups")
        summaries = {group: log for group, (log, _) in logs.items()}
        storages = {group: storage for group, (_, storage) in logs.items()}
        return Found(Contents(identity, groups, self._nodes(), summaries), sequence, storages, format)

    def logs(self, group: int | None = None) -> dict[int, tuple[LogSummary, MemoryStorage]]:
        """Read and verify the log of `group`, or by default of all groups. This always takes four queries."""
        which = "" if group is None else f" WHERE group_id = {group:d}"
        summaries: dict[int, LogSummary] = {}
        columns = 'group_id, term, vote, "commit", "offset", offset_term, last, crc'
        for *numbers, crc in self._run(f"SELECT {columns} FROM logs{which}"):
            if checksum("logs", numbers) != crc:
                raise damaged(self._path, "a row of the table logs has a wrong checksum")
            summaries[numbers[0]] = LogSummary(*numbers)
        snapshots = self._snapshots(which)
        entries = self._entries(which, summaries)
        for table, owners in (("entries", entries.keys()), ("snapshots", snapshots.keys())):
            if not owners <= summaries.keys():
                raise damaged(self._path, f"the table {table} has rows that belong to no log")
        return {
            group: (log, self._log(log, snapshots.get(group, Snapshot()), entries.get(group, [])))
            for group, log in summaries.items()
        }

    def _check_format(self, tables: dict[str, bytes]) -> None:
        if "identity" not in tables:
            raise DataDirectoryError(self._path, "is not a database of this program", "Choose another directory")
        if tables != {name: statement.encode() for name, statement in TABLES[self._format()].items()}:
            raise damaged(self._path, "its tables are not those of its format")

    def _format(self) -> int:
        rows = self._run("SELECT format FROM identity").fetchall()
        if len(rows) != 1:
            raise damaged(self._path, "it has no valid identity record")
        format = rows[0][0]
        if format not in TABLES:
            way_out = format_1.WAY_OUT if format == 1 else "Use the version that wrote it, or newer"
            raise DataDirectoryError(self._path, f"has format {format}; this version reads 2 and {FORMAT}", way_out)
        return int(format)

    def _check_spans(self, entry_count: int) -> None:
        for *numbers, crc in self._run("SELECT * FROM entry_spans"):
            if checksum("entry_spans", numbers) != crc:
                raise damaged(self._path, "a row of the table entry_spans has a wrong checksum")
        if self._run("SELECT count(*) FROM entries").fetchone() != (entry_count,):
            raise damaged(self._path, "the table entries has rows that belong to no span")

    def _identity(self, format: int) -> tuple[Identity, int, int]:
        columns = "cluster, cluster_id, node, directory, incarnation, group_count, sequence, crc"
        (row,) = self._run(f"SELECT {columns} FROM identity").fetchall()
        cluster, cluster_id, *numbers, crc = row
        if checksum("identity", (format, *numbers), cluster, cluster_id) != crc:
            raise damaged(self._path, "the identity row has a wrong checksum")
        node, directory, incarnation, group_count, sequence = numbers
        identity = Identity(
            cluster=cluster.decode(),
            cluster_id=cluster_id.decode(),
            node=node,
            directory=directory,
            incarnation=incarnation,
        )
        return identity, group_count, sequence

    def _groups(self, count: int) -> dict[int, GroupRecord]:
        groups = {}
        for group, name, founding, is_destroyed, crc in self._run("SELECT * FROM group_records ORDER BY group_id"):
            if checksum("group_records", (group, founding, is_destroyed), name) != crc:
                raise damaged(self._path, "a row of the table group_records has a wrong checksum")
            groups[group] = GroupRecord(group, name.decode(), founding, bool(is_destroyed))
        if len(groups) != count:
            raise damaged(self._path, f"it knows {len(groups)} groups, but {count} were recorded")
        return groups

    def _nodes(self) -> str:
        row = self._run("SELECT text, crc FROM nodes").fetchone()
        if row is None:
            return ""
        text, crc = row
        if checksum("nodes", (), text) != crc:
            raise damaged(self._path, "the list of nodes has a wrong checksum")
        return str(text, "utf-8")

    def _snapshots(self, which: str) -> dict[int, Snapshot]:
        snapshots = {}
        for group, index, term, conf_state, data, crc in self._run(f"SELECT * FROM snapshots{which}"):
            if checksum("snapshots", (group, index, term), conf_state, data) != crc:
                raise damaged(self._path, f"the snapshot of group {group} has a wrong checksum")
            try:
                snapshots[group] = Snapshot(data, SnapshotMetadata(decode_conf_state(conf_state), index, term))
            except DecodeError as error:
                raise damaged(self._path, f"the snapshot of group {group} cannot be read: {error}") from error
        return snapshots

    def _entries(self, which: str, summaries: dict[int, LogSummary]) -> dict[int, list[Entry]]:
        entries: dict[int, list[Entry]] = {}
        log = LogSummary(-1)
        last_term = 0
        held: list[Entry] = []
        for group, index, term, type, data, crc in self._run(_READ_ENTRIES[self._format()].format(which=which)):
            if entry_checksum(group, index, term, type, data) != crc:
                raise damaged(self._path, f"entry {index} of group {group} has a wrong checksum")
            if group != log.group:
                log = summaries.get(group) or LogSummary(group, offset=index - 1)
                last_term = log.offset_term
                held = entries[group] = []
            if index != log.offset + 1 + len(held) or term < last_term:
                raise damaged(self._path, f"entry {index} of group {group} does not follow the one before it")
            last_term = term
            held.append(Entry(_entry_type(type), term, index, data))
        return entries

    def _log(self, log: LogSummary, snapshot: Snapshot, entries: list[Entry]) -> MemoryStorage:
        if log.offset + len(entries) != log.last:
            raise damaged(self._path, f"the log of group {log.group} does not end with entry {log.last}")
        log.snapshot = snapshot.metadata.index
        if not log.offset <= log.snapshot <= log.commit <= log.last:
            raise damaged(self._path, f"the log of group {log.group} contradicts itself: {log}")
        covered = log.snapshot - log.offset
        if snapshot.metadata.term != (entries[covered - 1].term if covered > 0 else log.offset_term):
            raise damaged(self._path, f"the snapshot of group {log.group} does not belong to its log")
        return restored(log, snapshot, entries)


def checksum(table: str, numbers: Sequence[object], *contents: object) -> int:
    """Return the CRC-32 of a row; -1 if a value has a type or range that a valid row cannot have."""
    try:
        crc = crc32(struct.pack(f">{len(numbers)}q", *numbers), crc32(table.encode()))
        for content in contents:
            if not isinstance(content, _BINARY):
                return -1
            crc = crc32(content, crc32(struct.pack(">q", len(content)), crc))
    except struct.error:
        return -1
    return crc


def entry_checksum(group: int, index: int, term: int, type: int, data: bytes) -> int:
    """Return the `checksum` of a row of `entries`. A log has so many that it pays to prepare the constant parts."""
    try:
        return crc32(data, crc32(_ENTRY_HEAD.pack(group, index, term, type, len(data)), _ENTRY_SEED))
    except (struct.error, TypeError):
        return -1


def cannot_open(path: Path, error: Exception) -> DataDirectoryError:
    """Return the error for a file that SQLite cannot open or read."""
    kind = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR) & 0xFF
    if kind == sqlite3.SQLITE_BUSY:
        return in_use(path, "another process")
    if kind == sqlite3.SQLITE_CORRUPT:
        return damaged(path, as_sqlite_says(error))
    if kind == sqlite3.SQLITE_NOTADB or isinstance(error, UnicodeDecodeError):
        return damaged(path, str(error))
    if kind in (sqlite3.SQLITE_IOERR, sqlite3.SQLITE_CANTOPEN) and native.free_bytes(path.parent) == 0:
        # SQLite hides the system's error when it cannot create a side file, or the index of its write-ahead log.
        return DataDirectoryError(path, "cannot be opened: the disk is full", "Free some space, and start again")
    return unusable(path, error)
