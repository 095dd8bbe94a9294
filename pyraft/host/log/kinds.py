"""The log backends (kinds of log), by their names in `HostOptions.log`."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import NamedTuple

from pyraft.disk.directory import DATA, DataDirectory, kind_of
from pyraft.disk.transaction import CheckedStore, View
from pyraft.host.log.segments import store as segments
from pyraft.util import native
from pyraft.util.command import what_is_missing


class Kind(NamedTuple):
    """The functions that open the data directories of one log backend. All may raise DataDirectoryError."""

    open: Callable[..., CheckedStore]
    """Open or create a log store for a running node; takes the same arguments as `open_sqlite`."""
    open_offline: Callable[[Path], CheckedStore]
    """Open an existing directory, without checking its identity, to change it while its node is stopped."""
    look: Callable[[DataDirectory], AbstractContextManager[View]]
    """Open a log read-only."""


def find_kind(name: str) -> Kind:
    """Return the log backend called `name`. Raises ValueError if it needs a package that is not installed."""
    if name == "sqlite":
        from pyraft.disk import sqlite

        return Kind(sqlite.open_sqlite, sqlite.open_offline, sqlite.look)
    if name == "segments":
        return Kind(segments.open_segments, segments.open_offline, segments.look)
    try:
        native.require_posix("RocksDB")
        from pyraft.host.log import rocksdb
    except ModuleNotFoundError as error:
        raise ValueError(f"a log of the kind {name} {what_is_missing(error)}") from error
    return Kind(rocksdb.open_rocksdb, rocksdb.open_offline, rocksdb.look)


def choose_kind(directory: Path | None, asked: str = "") -> str:
    """Return the name of the log backend to use: `asked` if given, else the directory's own, else `segments` for a new
    directory or None. Raises DataDirectoryError.

    A directory that has lost files keeps its former backend, whose checks then report what is missing.
    """
    if asked or directory is None:
        return asked or "segments"
    if not os.path.isdir(directory):
        return "segments"
    if found := kind_of(directory):
        return found
    for kind, name in DATA.items():
        if os.path.exists(directory / name):
            return kind
    return "sqlite" if os.path.exists(directory / "raft.mark") else "segments"  # only SQLite needs no raft.kind


def kind_in(directory: Path) -> Kind:
    """Return the log backend of `directory`. Raises DataDirectoryError, or ValueError like `find_kind`."""
    return find_kind(choose_kind(directory))
