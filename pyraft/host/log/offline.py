"""Look at the data directory of a node that is stopped, and mend it: what commands for operators are made of.

All of them lock the directory, and raise DataDirectoryError if a process uses it (with its number), if there is none,
or if it is damaged. They check everything that is in it, as the start of a node does.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from pyraft.host.errors import LogError
from pyraft.host.identity import Identity, drawn_id
from pyraft.host.log.directory import DATA, DataDirectory
from pyraft.host.log.interface import GroupRecord
from pyraft.host.log.kinds import choose_kind, find_kind, kind_in
from pyraft.host.log.transaction import CheckedStore, View
from raftpb import ConfState


@dataclass(frozen=True, slots=True)
class GroupDescription:
    """A group, as a data directory has it."""

    record: GroupRecord
    term: int
    vote: int
    commit: int
    """The highest index known to be committed: what was applied lies at or below it."""
    first: int
    last: int
    """Indexes of the entries that are there; none if `last` < `first`."""
    snapshot: int
    members: ConfState
    """Those of the snapshot; entries after it may change them."""


@dataclass(frozen=True, slots=True)
class Description:
    """All that a data directory holds, apart from entries and snapshots."""

    place: Path
    identity: Identity
    """`incarnation`: of the last start."""
    nodes: str
    groups: tuple[GroupDescription, ...]
    """By id; those that were destroyed have zeros."""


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
    """Return True if the directory has drawn its id, as that of a replica does. Raises DataDirectoryError."""
    with reading(directory) as view:
        identity = view.contents.identity
    return identity.node == drawn_id(identity.directory)


def place_of(directory: Path) -> Path:
    """Return the file or the directory that has the log."""
    return directory / DATA[choose_kind(directory)]


@contextmanager
def reading(directory: Path) -> Iterator[View]:
    """Open the store of a stopped node without a write to it."""
    kind = choose_kind(directory)
    with closing(DataDirectory(directory, kind, create=False)) as data, find_kind(kind).look(data) as view:
        yield view


@contextmanager
def changing(directory: Path) -> Iterator[CheckedStore]:
    """Open the store of a stopped node, to be changed; this counts as no start. Raises LogError if writing fails."""
    store = kind_in(directory).open_offline(directory)
    try:
        with closing(store):
            yield store
    except (sqlite3.Error, OSError) as error:
        raise LogError(store.place, str(error)) from error
