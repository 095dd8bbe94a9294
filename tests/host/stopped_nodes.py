"""`describe`: what the data directory of a stopped node holds."""

from dataclasses import dataclass
from pathlib import Path

from pyraft.disk.identity import Identity
from pyraft.disk.interface import GroupRecord
from pyraft.host.log.offline import place_of, reading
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
