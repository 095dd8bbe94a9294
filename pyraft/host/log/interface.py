"""LogStore: what a host asks of the place where it keeps its logs.

One store holds the logs of all groups of a node, and who the node is. It works in one thread and may block; the host
gives it a thread of its own (`pyraft.host.log.writer`).

Invariants that hold after every `commit`, for each group:

    offset <= snapshot index <= commit <= last;  entries offset+1 .. last are there, their terms do not fall
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from pyraft import WritableStorage
from pyraft.host.identity import Identity
from raftpb import Entry, HardState, Snapshot


@dataclass(frozen=True, slots=True)
class Write:
    """The changes that one Ready asks for, or one snapshot with the compaction that follows: all of it or nothing.

    In this order: `snapshot` (if the log does not contain its index and term, it replaces the whole log), `entries`
    (from the first one's index on they replace what is there), `hard_state`, and then the entries up to and with
    `compact_to` are forgotten. A snapshot alone removes nothing that it covers; one of the same index as the last takes
    its place, because that was damaged. `sync`: Ready.must_sync; without it a power failure, though not the end of the
    process, may undo the write.
    """

    group: int
    entries: list[Entry] = field(default_factory=list)
    hard_state: HardState | None = None
    snapshot: Snapshot | None = None
    compact_to: int = 0
    sync: bool = True


@dataclass(frozen=True, slots=True)
class GroupRecord:
    """A group that this node takes part in, or did: to be written before anything else of it. Always synced."""

    group: int
    """The number that stands for the group in messages and in the log."""
    name: str
    founding: int
    """A number made from the founding members; 0 for a joiner that has heard of no member yet."""
    is_destroyed: bool = False
    """Nothing of its log is left, and it is never made again under this id."""


@dataclass(frozen=True, slots=True)
class Admission:
    """A member has let this node into its cluster. Always synced."""

    cluster_id: str


@dataclass(frozen=True, slots=True)
class NodesRecord:
    """The addresses of the cluster's nodes, as `net.nodes` encodes them; replaces the last one. Never synced: a
    power failure may bring an older one back.
    """

    text: str


Record = Write | GroupRecord | Admission | NodesRecord


class LogStore(Protocol):
    """An open store. All that it shows when it is opened is durable by then: a node answers others with it, without
    another write, and a process that was killed may have left it unsynced.

    `rafttest.storage` checks one; docs/storage.md is the guide.
    """

    @property
    def identity(self) -> Identity:
        """The identity of this node; `incarnation` is one more than at the last opening, durably."""
        ...

    @property
    def groups(self) -> Mapping[int, GroupRecord]:
        """All groups that were ever recorded."""
        ...

    @property
    def nodes(self) -> str:
        """The text of the last NodesRecord; empty if there is none."""
        ...

    @property
    def place(self) -> str:
        """The path or the kind of the store, for people."""
        ...

    def load(self, group: int) -> WritableStorage:
        """Return the log of `group` as it is in the store, checked; an empty one if nothing was written to it. Entries
        may be there that the snapshot covers.

        The caller keeps what is returned up to date, each change once `commit` has made it durable. It may leave old
        entries in the store, and read them back: in whatever thread calls it, also while a commit is under way. Then it
        raises CompactedError for entries that were compacted there, though it has not heard of that yet.
        """
        ...

    def commit(self, records: Sequence[Record]) -> None:
        """Write all of `records`, in order, or nothing; return once it is durable, if any of them asks for it.

        Raises ValueError for what would break an invariant, OSError if the disk fails, and DataDirectoryError if a
        file is lost or damaged: then nothing may be written any more, since a second sync may succeed without the data.
        """
        ...

    def maintain(self) -> bool | None:
        """Do what can wait, between two commits: for instance empty a write-ahead log that has grown. Return True to be
        called again even if nothing more is committed.
        """
        ...

    def close(self) -> None:
        """Release everything."""
        ...
