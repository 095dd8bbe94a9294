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
    """The interface of a log backend, which stores the logs of all groups on one node.

    Opening a store must sync its contents to disk. A killed process may have left data unsynced, and the node relies on
    that data in its answers to other nodes without writing it again.

    Test your implementation with `rafttest.storage`, as docs/streams.md describes.
    """

    @property
    def identity(self) -> Identity:
        """The identity of this node. Each opening of the store durably adds 1 to the start count, `incarnation`."""
        ...

    @property
    def groups(self) -> Mapping[int, GroupRecord]:
        """All Raft groups that were ever written to this log store, as a mapping from numeric id to `GroupRecord`.

        A record has the group's name, and says whether the group was destroyed.
        """
        ...

    @property
    def nodes(self) -> str:
        """The text of the last `NodesRecord` written to this log store. It is empty if none was written."""
        ...

    @property
    def place(self) -> str:
        """The text that identifies this log store in error messages: its path, or a name such as `"memory"`."""
        ...

    def load(self, group: int) -> WritableStorage:
        """Read and verify the log of one group.

        The host keeps the returned object up to date, by repeating each change on it after `commit` has made the change
        durable. The object may leave old entries on disk and read them on demand. Such reads must work in any thread,
        even during a commit. They raise `CompactedError` for entries that the store has compacted, even if the object
        has not been updated yet.

        Args:
            group: The number of the group.

        Returns:
            The log, which is empty if nothing was written to it. It may include entries that the snapshot covers.
        """
        ...

    def commit(self, records: Sequence[Record]) -> None:
        """Write records atomically and in order. If any record asks for a sync, return only when all are durable.

        After a failure, the store must write nothing more, because a second sync can succeed although data was lost.

        Args:
            records: The changes to write.

        Raises:
            ValueError: A record would break an invariant of the log.
            OSError: The disk has failed.
            DataDirectoryError: A file is missing or damaged.
        """
        ...

    def maintain(self) -> bool | None:
        """Do housekeeping, such as emptying a large write-ahead log. The host calls this between calls of `commit`.

        Returns:
            `True` to be called again even if nothing more is written.
        """
        ...

    def close(self) -> None:
        """Close the log store, and release its files, locks and other resources."""
        ...
