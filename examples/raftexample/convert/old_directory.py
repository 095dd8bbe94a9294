"""Read and check a data directory of format 1, without changing a byte of it.

The database is copied first, because SQLite writes to a WAL-mode database even when only reading.
"""

from __future__ import annotations

import shutil
import sqlite3
import struct
import zlib
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from raftpb import DecodeError, Entry, EntryType, Snapshot, SnapshotMetadata, decode_conf_state

_GROUP: Final = 1
_MARK_SLOTS: Final = (0, 512)


class ConversionError(Exception):
    """Directories cannot be converted; the text says why, and what to do. No old file has changed."""


@dataclass(frozen=True, slots=True)
class OldDirectory:
    """The contents of a format 1 data directory. `sequence` is the number of its last transaction."""

    path: Path
    cluster: str
    node: int
    sequence: int
    commit: int = 0
    snapshot: Snapshot = field(default_factory=Snapshot)
    entries: dict[int, Entry] = field(default_factory=dict)
    """Log entries by ascending index. The first ones may overlap the snapshot."""

    @property
    def last(self) -> int:
        """The index of the last entry."""
        return next(reversed(self.entries), self.snapshot.metadata.index)

    @property
    def last_term(self) -> int:
        """The term of the last entry."""
        return self.term_at(self.last) or 0

    def term_at(self, index: int) -> int | None:
        """Return the term of an entry; None if the log does not show it."""
        if index == self.snapshot.metadata.index:
            return self.snapshot.metadata.term
        return self.entries[index].term if index in self.entries else None

    def after_snapshot(self) -> Iterator[Entry]:
        """Yield the entries that the snapshot does not cover."""
        return (entry for index, entry in self.entries.items() if index > self.snapshot.metadata.index)


def of_another_application(path: Path, sign: str) -> ConversionError:
    """Return the error for a directory that raftexample has not written."""
    return ConversionError(
        f"{path} belongs to another application of examples.host, not to raftexample: {sign}. Only that application "
        "can read its state: export it with the version that wrote it, as docs/upgrading.md describes"
    )


def damaged(path: Path, problem: str) -> ConversionError:
    """Return the error for a corrupt directory."""
    return ConversionError(
        f"{path} is damaged: {problem}. If it is a copy, copy the whole directory again, with raft.db-wal. Otherwise "
        "leave it out: a majority of the nodes is enough"
    )


def _later(path: Path) -> ConversionError:
    return ConversionError(f"{path} has a later format than 1, and needs no conversion. Leave it out")


@contextmanager
def locked(path: Path) -> Iterator[None]:
    """Lock a directory against the old version and other conversions. Raises ConversionError."""
    import fcntl  # imported late: Windows lacks it, and every node imports this module

    if not (path / "raft.db").is_file() and not (path / "raft.mark").is_file():
        raise ConversionError(f"{path} holds no data of format 1. Give each node's --data-dir, which has raft.db")
    lock = path / "raft.lock"
    with lock.open("rb" if lock.exists() else "wb") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise ConversionError(f"{path} is in use by a node or by another conversion. Stop all nodes") from None
        yield


def read_mark(path: Path) -> int | None:
    """Return the number of the last transaction that was synced; None if raft.mark is missing or damaged."""
    with suppress(FileNotFoundError):
        data = (path / "raft.mark").read_bytes()
        slots = [data[start : start + 12] for start in _MARK_SLOTS]
        whole = [slot[:8] for slot in slots if slot[8:] == zlib.crc32(slot[:8]).to_bytes(4)]
        return max(map(int.from_bytes, whole), default=None)
    return None


def read(path: Path, scratch: Path) -> OldDirectory:
    """Return what `path` holds; `scratch` is an empty directory for the copy. Raises ConversionError, OSError."""
    if not (path / "raft.db").is_file():
        raise _later(path) if (path / "raft.kind").exists() else damaged(path, "raft.db is missing")
    for name in ("raft.db", "raft.db-wal"):
        if (path / name).exists():
            shutil.copyfile(path / name, scratch / name)
    try:
        with closing(sqlite3.connect(scratch.absolute() / "raft.db")) as connection:
            connection.text_factory = bytes
            connection.execute("PRAGMA locking_mode=EXCLUSIVE")  # needs no shared memory
            connection.execute("PRAGMA trusted_schema=OFF")
            return _read_log(connection, _read_identity(connection, path))
    except (sqlite3.Error, DecodeError, ValueError) as error:
        if getattr(error, "sqlite_errorname", "").startswith(("SQLITE_FULL", "SQLITE_IOERR", "SQLITE_CANTOPEN")):
            raise OSError(f"{scratch}: {error}") from error
        raise damaged(path, str(error)) from error


def _read_identity(connection: sqlite3.Connection, path: Path) -> OldDirectory:
    """Check the database's integrity and read which node owns it. Raises ValueError, ConversionError."""
    if (problem := connection.execute("PRAGMA integrity_check(1)").fetchone()[0]) != b"ok":
        raise ValueError(f"the integrity check found: {problem.decode(errors='replace')}")
    if connection.execute("SELECT 1 FROM sqlite_master WHERE name = 'group_records'").fetchone():
        raise _later(path)
    rows = list(_rows(connection, "identity", "format, node, sequence, cluster"))
    if len(rows) != 1:
        raise ValueError("it has no valid identity record")
    _, node, sequence, cluster = rows[0]
    mark = read_mark(path)
    if mark is None:
        raise ValueError("raft.mark is missing or changed, so nothing shows that raft.db is complete")
    if sequence < mark:
        raise ValueError(f"it ends with transaction {sequence}, but {mark} were acknowledged")
    return OldDirectory(path, cluster.decode(), node, sequence)


def _read_log(connection: sqlite3.Connection, old: OldDirectory) -> OldDirectory:
    """Return `old` with its log. Raises ValueError, DecodeError, ConversionError."""
    logs = list(_rows(connection, "logs", 'group_id, term, vote, "commit", "offset", offset_term, last'))
    if others := [log[0] for log in logs if log[0] != _GROUP]:
        raise of_another_application(old.path, f"it has a group {others[0]}")
    commit, offset, _, last = logs[0][3:] if logs else (0, 0, 0, 0)
    snapshot = Snapshot()
    for _, index, term, conf_state, data in _rows(connection, "snapshots", "group_id, idx, term, conf_state, data"):
        snapshot = Snapshot(data, SnapshotMetadata(decode_conf_state(conf_state), index, term))
    rows = sorted(_rows(connection, "entries", "group_id, idx, term, type, data"))
    entries = {index: Entry(EntryType(type), term, index, data) for _, index, term, type, data in rows}
    if list(entries) != list(range(offset + 1, last + 1)) or not offset <= snapshot.metadata.index <= commit <= last:
        raise ValueError(f"its log, which ends with entry {last}, is not complete")
    return replace(old, commit=commit, snapshot=snapshot, entries=entries)


def _rows(connection: sqlite3.Connection, table: str, columns: str) -> Iterator[list[Any]]:
    """Yield a table's rows, verifying checksums; list `columns` in checksum order. Raises ValueError."""
    for *values, expected in connection.execute(f"SELECT {columns}, crc FROM {table}"):
        crc = zlib.crc32(table.encode())
        for value in values:
            if isinstance(value, bytes):
                crc = zlib.crc32(value, zlib.crc32(struct.pack(">q", len(value)), crc))
            elif isinstance(value, int):
                crc = zlib.crc32(struct.pack(">q", value), crc)
        if crc != expected:
            raise ValueError(f"a row of the table {table} has a wrong checksum")
        yield values
