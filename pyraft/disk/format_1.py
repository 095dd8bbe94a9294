"""Recognise a data directory of format 1, which this version does not open, without changing any of its files."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Final

from pyraft.disk.sqlite_paths import database_uri

CONVERTED: Final = "converted"
"""The name of the data directory that `raftexample convert` creates inside a format 1 directory."""
CONVERSION_FILE: Final = "conversion.json"
"""The file in a converted directory that describes its source."""

WAY_OUT: Final = (
    "If it is raftexample's, stop all nodes and run `raftexample convert DIRECTORY ...` with the data directories of "
    "all of them: that keeps every key and changes no old file. For another application see docs/upgrading.md"
)


def is_converted(directory: Path) -> bool:
    """Return True if the node's data is in `directory / CONVERTED`."""
    return (directory / CONVERTED / CONVERSION_FILE).exists()


def has_format_1(directory: Path) -> bool:
    """Return True if the database in `directory` has format 1; False if it has not, or is unreadable.

    It is opened as immutable: otherwise SQLite would checkpoint a killed node's write-ahead log into it.
    """
    database = directory / "raft.db"
    if not database.is_file():
        return False
    try:
        with closing(sqlite3.connect(database_uri(database, "immutable=1"), uri=True)) as connection:
            cursor = connection.execute("SELECT * FROM identity")
            columns = [column[0] for column in cursor.description]
    except (sqlite3.Error, UnicodeDecodeError, MemoryError):  # a damaged file, which opening the log reports
        return False
    return columns == ["id", "format", "cluster", "node", "sequence", "crc"]
