"""Inspect and repair the data directory of a stopped node: the building blocks of the operator commands.

Opening locks the directory, and verifies all its contents as a node's start does. It raises DataDirectoryError if the
directory is in use (naming the process id), missing or damaged.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from pyraft.disk.directory import DATA, DataDirectory
from pyraft.disk.identity import drawn_id
from pyraft.disk.transaction import CheckedStore, View
from pyraft.host.errors import LogError
from pyraft.host.log.kinds import choose_kind, find_kind, kind_in


def has_drawn_id(directory: Path) -> bool:
    """Return True if the directory's node id was generated at random, as for a replica. Raises DataDirectoryError."""
    with reading(directory) as view:
        identity = view.contents.identity
    return identity.node == drawn_id(identity.directory)


def place_of(directory: Path) -> Path:
    """Return the file or the directory that has the log."""
    return directory / DATA[choose_kind(directory)]


@contextmanager
def reading(directory: Path) -> Iterator[View]:
    """Open the log store of a stopped node read-only."""
    kind = choose_kind(directory)
    with closing(DataDirectory(directory, kind, create=False)) as data, find_kind(kind).look(data) as view:
        yield view


@contextmanager
def changing(directory: Path) -> Iterator[CheckedStore]:
    """Open a stopped node's log store for writing, without counting a start. Raises LogError if a write fails."""
    store = kind_in(directory).open_offline(directory)
    try:
        with closing(store):
            yield store
    except (sqlite3.Error, OSError) as error:
        raise LogError(store.place, str(error)) from error
