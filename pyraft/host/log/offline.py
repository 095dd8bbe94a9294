"""Inspect and repair the data directory of a stopped node: the building blocks of the operator commands.

Opening locks the directory, and verifies all its contents as a node's start does. It raises DataDirectoryError if the
directory is in use (naming the process id), missing or damaged.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from pyraft.disk.directory import DATA, DataDirectory
from pyraft.disk.identity import Identity, drawn_id
from pyraft.disk.interface import GroupRecord
from pyraft.disk.transaction import CheckedStore, View
from pyraft.host.errors import LogError
from pyraft.host.log.kinds import choose_kind, find_kind, kind_in
from raftpb import ConfState


@dataclass(frozen=True, slots=True)
class GroupDescription:
    """A summary of one group's log in a data directory."""

    record: GroupRecord
    term: int
    vote: int
    commit: int
    """The highest index known to be committed, which is an upper bound for the applied index."""
    first: int
    last: int
    """The index of the last stored entry, and `first` that of the first; the log is empty if `last` < `first`."""
    snapshot: int
    members: ConfState
    """The configuration in the snapshot; later entries may change it."""


@dataclass(frozen=True, slots=True)
class Description:
    """All that a data directory holds, apart from entries and snapshots."""

    place: Path
    identity: Identity
    """The node's identity, with the start count (`incarnation`) of its last start."""
    nodes: str
    groups: tuple[GroupDescription, ...]
    """The groups, sorted by id. For a destroyed group, all numbers are 0."""


def describe(directory: Path) -> Description:
    """Read what is in `directory`, and change nothing."""
    groups = []
    with reading(directory) as view:
        contents = view.contents
        for group, record in sorted(contents.groups.items()):
            log = contents.logs.get(group)
            if log is None:
                groups.append(GroupDescription(record, 0, 0, 0, 0, 0, 0, ConfState()))
                continue
            numbers = (log.term, log.vote, log.commit, log.offset + 1, log.last, log.snapshot)
            groups.append(GroupDescription(record, *numbers, view.load(group).snapshot().metadata.conf_state))
        return Description(place_of(directory), contents.identity, contents.nodes, tuple(groups))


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
