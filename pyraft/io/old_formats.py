"""Reads the formats 0 and 1 of a `SqliteStorage`, for their conversion.

    entry (idx, term, type, data, sum)
    state (name, value, sum)                "hard state", "snapshot", "bounds"

`sum` is the CRC-32 of the rest of the row. "bounds" holds the log's index range and the number of the last commit.
NAME-synced, if it exists, holds the number of the last synced commit. Format 0, which the example of releases 0.1 to
0.3 wrote, has none of the three.
"""

from __future__ import annotations

import sqlite3
from pathlib import Path
from struct import Struct
from struct import error as StructError  # noqa: N812
from typing import Final, NamedTuple

from pyraft.disk.directory import damaged
from pyraft.util.checksum import crc32
from raftpb import Entry, EntryType, HardState, Snapshot
from raftpb.codec import decode_hard_state, decode_snapshot

_BOUNDS: Final = Struct("!QQQQ")
_MARK: Final = Struct("!QI")


class StoredLog(NamedTuple):
    """The contents of a storage file of any format. `entries` begin at index `compacted` + 1."""

    hard_state: HardState
    snapshot: Snapshot
    compacted: int
    compacted_term: int
    entries: list[Entry]


def empty_log() -> StoredLog:
    """Return what a new file holds."""
    return StoredLog(HardState(), Snapshot(), 0, 0, [])


def synced_commits(mark: bytes) -> int:
    """Return the commit count in a mark file of format 1, or 0 for any other bytes."""
    if len(mark) < _MARK.size:
        return 0
    commits, checksum = _MARK.unpack_from(mark)
    return int(commits) if checksum == crc32(b"%d" % commits) else 0


def read_old_format(connection: sqlite3.Connection, path: Path, format: int, mark: bytes) -> StoredLog:
    """Read and verify a file of format 0 or 1. `connection` must return text as bytes. Raises DataDirectoryError."""
    try:
        return _read(connection, path, format, mark)
    except (ValueError, TypeError, KeyError, StructError) as error:
        raise damaged(path, f"a record is missing or cannot be read ({error})") from error
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode == sqlite3.SQLITE_ERROR:  # a table or a column is missing
            raise damaged(path, str(error)) from error
        raise


def _read(connection: sqlite3.Connection, path: Path, format: int, mark: bytes) -> StoredLog:
    sum_column = "sum" if format == 1 else "NULL"
    state = {}
    for name, value, checksum in connection.execute(f"SELECT name, value, {sum_column} FROM state"):
        if format == 1 and checksum != crc32(value, crc32(name)):
            raise damaged(path, f"the checksum of the record {name.decode(errors='replace')!a} is wrong")
        state[name] = value
    entries = []
    query = f"SELECT idx, term, type, data, {sum_column} FROM entry ORDER BY idx"
    for index, term, kind, data, checksum in connection.execute(query):
        expected = crc32(data, crc32(b"%d %d %d" % (index, term, kind)))
        if format == 1 and checksum != expected:
            raise damaged(path, f"the checksum of entry {index} is wrong")
        entries.append(Entry(EntryType(kind), term, index, data))

    snapshot = decode_snapshot(state.get(b"snapshot", b""))
    if format == 1:
        compacted, compacted_term, last, commits = _BOUNDS.unpack(state[b"bounds"])
    else:
        compacted, compacted_term = snapshot.metadata.index, snapshot.metadata.term
        last = entries[-1].index if entries else compacted
        commits = 0
    if (synced := synced_commits(mark)) > commits:
        raise damaged(path, f"it has {commits} writes, but {path.name}-synced counts {synced}")
    if [entry.index for entry in entries] != list(range(compacted + 1, last + 1)):
        raise damaged(path, f"it does not have exactly the entries {compacted + 1} to {last}")
    if snapshot.metadata.index < compacted:
        raise damaged(path, "its snapshot is missing")
    return StoredLog(decode_hard_state(state.get(b"hard state", b"")), snapshot, compacted, compacted_term, entries)
