"""The kinds of log that a data directory may have, by the names in `HostOptions.log`."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path

from pyraft.command import what_is_missing
from pyraft.host.log import sqlite
from pyraft.host.log.directory import DATA, DataDirectory, kind_of
from pyraft.host.log.segments import store as segments
from pyraft.host.log.transaction import CheckedStore, View


@dataclass(frozen=True, slots=True)
class Kind:
    """The functions that work with data directories of one kind. Everything raises DataDirectoryError."""

    open: Callable[..., CheckedStore]
    """As `open_sqlite`."""
    open_offline: Callable[[Path], CheckedStore]
    """Open an existing directory, whoever it belongs to, to change it while its node is stopped."""
    look: Callable[[DataDirectory], AbstractContextManager[View]]
    """Open a log without a write to it."""


def find_kind(name: str) -> Kind:
    """Return the kind of that name. Raises ValueError if it needs a package that is not installed."""
    if name == "sqlite":
        return Kind(sqlite.open_sqlite, sqlite.open_offline, sqlite.look)
    if name == "segments":
        return Kind(segments.open_segments, segments.open_offline, segments.look)
    try:
        from pyraft.host.log import rocksdb
    except ModuleNotFoundError as error:
        raise ValueError(f"a log of the kind {name} {what_is_missing(error)}") from error
    return Kind(rocksdb.open_rocksdb, rocksdb.open_offline, rocksdb.look)


def choose_kind(directory: Path | None, asked: str = "") -> str:
    """Return the name of the kind of log for `directory`: the one that is `asked` for, or else its own; `segments` if
    it is new, as None is. Raises DataDirectoryError.

    A directory that has lost files gets the kind that it had, whose checks then say what is missing.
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
    return "sqlite" if os.path.exists(directory / "raft.mark") else "segments"  # only SQLite goes without raft.kind


def kind_in(directory: Path) -> Kind:
    """Return the kind of log that `directory` has. Raises as `find_kind`, and DataDirectoryError."""
    return find_kind(choose_kind(directory))
