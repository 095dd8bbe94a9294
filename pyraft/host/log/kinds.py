"""The kinds of log that a data directory may have, by the names in `HostOptions.log`."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path

from pyraft.command import what_is_missing
from pyraft.host.log import sqlite
from pyraft.host.log.directory import DataDirectory, kind_of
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


def kind_in(directory: Path) -> Kind:
    """Return the kind of log that `directory` has. Raises as `find_kind`, and DataDirectoryError."""
    return find_kind(kind_of(directory) or "sqlite")
