"""LogFile: the SQLite file of a `SqliteStorage`. Its format is in `PRAGMA user_version`.

    entry (idx, term, type, data, sum)
    state (name, value, sum)                "hard state", "snapshot", "bounds"

`sum` is the CRC-32 of the rest of the row. Format 0, which the example of releases 0.1 to 0.3 wrote, has neither
`sum` nor "bounds"; the first opening converts it in one transaction.

SQLite takes damage in its write-ahead log for the end of that log, and silently drops the commits after it. So commits
are numbered, and a second file, `NAME-synced`, has the number of the last synced one. That file is never synced itself:
it may be behind, but not ahead. It also carries the lock.
"""

from __future__ import annotations

import fcntl
import logging
import os
import sqlite3
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple

from pyraft import StorageError
from pyraft.host.base import forks
from pyraft.host.base.checksum import crc32
from pyraft.host.log.directory import make_directory, sync_directory
from pyraft.host.log.watch import FileWatch
from pyraft.io.errors import StorageDamagedError, StorageLockedError
from raftpb import Entry, EntryType, HardState, Snapshot
from raftpb.codec import decode_hard_state, decode_snapshot, encode_hard_state, encode_snapshot

logger = logging.getLogger("pyraft.io")

FORMAT: Final = 1

_SETTINGS: Final = (
    "locking_mode=EXCLUSIVE",
    "fullfsync=ON",  # on macOS a plain fsync stops at the drive's cache
    "checkpoint_fullfsync=ON",
    "synchronous=FULL",
    "wal_autocheckpoint=0",  # SQLite's own does not report errors
    "journal_size_limit=8388608",
    "cell_size_check=ON",
)
_CHECKPOINT_BYTES: Final = 4 << 20
_COMMIT_BYTES: Final = 3 * 4096
"""About what a commit adds to the write-ahead log besides its data."""
_BOUNDS: Final = Struct("!QQQQ")
_MARK: Final = Struct("!QI")


class Bounds(NamedTuple):
    """The log has the entries after `compacted` up to `last`."""

    compacted: int = 0
    compacted_term: int = 0
    last: int = 0


class Contents(NamedTuple):
    """All that a file holds."""

    bounds: Bounds
    entries: list[Entry]
    hard_state: HardState
    snapshot: Snapshot


class LogFile:
    """Call `open` first. Errors of SQLite and of the system pass through."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._resources = ExitStack()
        self._mark: int | None = None
        self._watch: FileWatch | None = None
        self._commits = 0
        self._unmerged = 0
        """About the bytes in the write-ahead log."""

    def open(self, create: bool) -> Contents:
        """Lock the file, check all of it, and make durable what was read. Raises StorageError."""
        on_disk = str(self._path) != ":memory:"
        if on_disk:
            self._path = self._path.resolve()  # as SQLite does; all names of the file lead to one lock
            if self._path.is_dir():
                raise StorageError(f"{self._path} is a directory; expected the name of a file")
            if not (create or (self._path.exists() and self._path.stat().st_size)):
                raise StorageError(
                    f"{self._path} is missing or empty. Check the path; only a node's first start takes create=True. "
                    "If it is lost, replace this member by one with a new id: under its old one it could vote twice"
                )
            make_directory(self._path.parent)
            self._lock()
        self._db = db = sqlite3.connect(self._path, timeout=0, isolation_level=None, check_same_thread=False)
        self._resources.callback(db.close)
        try:
            for setting in _SETTINGS:
                db.execute(f"PRAGMA {setting}")
            version = self._version()
            db.execute("PRAGMA journal_mode=WAL")
            db.execute("BEGIN IMMEDIATE")
            if on_disk and not Path(f"{self._path}-wal").exists():  # SQLite does not say so if the disk is full
                raise sqlite3.OperationalError("SQLite did not make a write-ahead log")
            if version == 0:
                self._convert()
            contents = self._read()
            db.execute("COMMIT")
        except sqlite3.DatabaseError as error:
            code = getattr(error, "sqlite_errorcode", 0) & 0xFF
            if code == sqlite3.SQLITE_BUSY:
                raise self._locked() from None
            if code in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_ERROR):
                raise self._damaged(str(error)) from error
            raise
        except (ValueError, TypeError, KeyError) as error:
            raise self._damaged(f"a record is missing or cannot be read ({error})") from error
        # The last process may have left writes that the system shows and the disk does not have.
        db.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        self.write(contents.bounds, sync=True)
        if on_disk:
            sync_directory(self._path.parent)
            self._watch = FileWatch(self._path.parent, lambda path, problem: OSError(f"{path} {problem}"))
            for suffix in ("", "-wal", "-synced"):
                self._watch.add(self._path.name + suffix)
        return contents

    def close(self) -> None:
        """Close the file, and give up the lock."""
        self._resources.close()

    def write(
        self,
        bounds: Bounds,
        entries: Sequence[Entry] = (),
        hard_state: HardState | None = None,
        snapshot: Snapshot | None = None,
        *,
        sync: bool,
    ) -> None:
        """Write one transaction, after which the log has these `bounds`."""
        db = self._db
        if self._watch is not None:
            self._watch.check()
        if self._unmerged > _CHECKPOINT_BYTES:
            db.execute("PRAGMA wal_checkpoint(RESTART)")
            self._unmerged = 0
        db.execute("PRAGMA synchronous=FULL" if sync else "PRAGMA synchronous=NORMAL")
        db.execute("BEGIN IMMEDIATE")
        if snapshot is not None:
            db.execute("DELETE FROM entry WHERE idx <= ?", (bounds.compacted,))
            self._put("snapshot", encode_snapshot(snapshot))
        db.execute("DELETE FROM entry WHERE idx >= ?", (entries[0].index if entries else bounds.last + 1,))
        rows = [(entry.index, entry.term, int(entry.type), entry.data) for entry in entries]
        db.executemany("INSERT INTO entry VALUES (?, ?, ?, ?, ?)", [(*row, _entry_sum(*row)) for row in rows])
        if hard_state is not None:
            self._put("hard state", encode_hard_state(hard_state))
        self._commits += 1
        self._put("bounds", _BOUNDS.pack(*bounds, self._commits))
        db.execute("COMMIT")
        self._unmerged += _COMMIT_BYTES + sum(len(entry.data) for entry in entries)
        if sync and self._mark is not None:
            os.pwrite(self._mark, _mark_of(self._commits), 0)

    def _put(self, name: str, value: bytes) -> None:
        self._db.execute("REPLACE INTO state VALUES (?, ?, ?)", (name, value, _state_sum(name, value)))
        self._unmerged += len(value)

    # -- the opening

    def _lock(self) -> None:
        with forks.NO_FORK:
            self._mark = os.open(f"{self._path}-synced", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
            forks.hold(self, self._mark)
        self._resources.callback(os.close, self._mark)
        self._resources.callback(forks.release, self)
        try:
            fcntl.flock(self._mark, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise self._locked() from None
        self._resources.callback(fcntl.flock, self._mark, fcntl.LOCK_UN)  # a new child may still have a copy

    def _version(self) -> int:
        version = int(self._db.execute("PRAGMA user_version").fetchone()[0])
        tables = {name for (name,) in self._db.execute("SELECT name FROM sqlite_master WHERE type = 'table'")}
        if tables and "entry" not in tables:
            raise StorageError(f"{self._path} is the database of another program; give the log a file of its own")
        if version > FORMAT:
            raise StorageError(f"{self._path} has format {version}, and this release reads {FORMAT}; use a newer one")
        return version

    def _convert(self) -> None:
        """Bring a new file, or one of format 0, to this format."""
        db = self._db
        if db.execute("SELECT 1 FROM sqlite_master WHERE name = 'entry'").fetchone():
            logger.warning("%s is converted to format %d, which release 0.3 cannot write", self._path, FORMAT)
        db.execute(
            "CREATE TABLE IF NOT EXISTS entry "
            "(idx INTEGER PRIMARY KEY, term INTEGER NOT NULL, type INTEGER NOT NULL, data BLOB)"
        )
        db.execute("CREATE TABLE IF NOT EXISTS state (name TEXT PRIMARY KEY, value BLOB NOT NULL)")
        db.create_function("entry_sum", 4, _entry_sum)
        db.create_function("state_sum", 2, _state_sum)
        for table, columns in (("entry", "idx, term, type, data"), ("state", "name, value")):
            db.execute(f"ALTER TABLE {table} ADD COLUMN sum INTEGER")
            db.execute(f"UPDATE {table} SET sum = {table}_sum({columns})")
        saved = db.execute("SELECT value FROM state WHERE name = 'snapshot'").fetchone()
        base = decode_snapshot(saved[0] if saved else b"").metadata
        (last,) = db.execute("SELECT MAX(idx) FROM entry").fetchone()
        self._put("bounds", _BOUNDS.pack(base.index, base.term, last or base.index, 0))
        db.execute(f"PRAGMA user_version={FORMAT}")

    def _read(self) -> Contents:
        state = {}
        for name, value, checksum in self._db.execute("SELECT name, value, sum FROM state"):
            if checksum != _state_sum(name, value):
                raise self._damaged(f"the checksum of the record {name!a} is wrong")
            state[name] = value
        *numbers, self._commits = _BOUNDS.unpack(state["bounds"])
        bounds = Bounds(*numbers)
        mark = b"" if self._mark is None else os.pread(self._mark, _MARK.size, 0)
        synced = _MARK.unpack(mark)[0] if len(mark) == _MARK.size else 0
        if mark == _mark_of(synced) and synced > self._commits:
            raise self._damaged(f"it has {self._commits} writes, but {self._path.name}-synced counts {synced}")
        entries = []
        for index, term, kind, data, checksum in self._db.execute("SELECT * FROM entry ORDER BY idx"):
            if checksum != _entry_sum(index, term, kind, data):
                raise self._damaged(f"the checksum of entry {index} is wrong")
            entries.append(Entry(EntryType(kind), term, index, data))
        if [entry.index for entry in entries] != list(range(bounds.compacted + 1, bounds.last + 1)):
            raise self._damaged(f"it does not have exactly the entries {bounds.compacted + 1} to {bounds.last}")
        snapshot = decode_snapshot(state.get("snapshot", b""))
        if snapshot.metadata.index < bounds.compacted:
            raise self._damaged("its snapshot is missing")
        return Contents(bounds, entries, decode_hard_state(state.get("hard state", b"")), snapshot)

    def _locked(self) -> StorageLockedError:
        return StorageLockedError(f"{self._path} is in use; stop the node that has it, or give each node its own file")

    def _damaged(self, problem: str) -> StorageDamagedError:
        return StorageDamagedError(
            f"{self._path} is damaged: {problem}. Remove this member from its group, delete {self._path.name} and "
            f"{self._path.name}-*, and add the node under a new id"
        )


def _entry_sum(index: int, term: int, kind: int, data: bytes) -> int:
    return crc32(data, crc32(b"%d %d %d" % (index, term, kind)))


def _state_sum(name: str, value: bytes) -> int:
    return crc32(value, crc32(str(name).encode()))


def _mark_of(commits: int) -> bytes:
    return _MARK.pack(commits, crc32(b"%d" % commits))
