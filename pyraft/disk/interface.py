"""LogStore: the interface between a node and its log backend.

One store holds the logs of all of a node's groups, and the node's identity. It is single-threaded and may block, so a
host runs it in a dedicated thread (`pyraft.host.log.writer`).

Invariants that hold after every `commit`, for each group:

    offset <= snapshot index <= commit <= last;  entries offset+1 .. last exist, and their terms never decrease
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from pyraft import WritableStorage
from pyraft.disk.identity import Identity
from raftpb import Entry, HardState, Snapshot


@dataclass(frozen=True, slots=True)
class Write:
    """An atomic change to one group's log: the changes of one Ready, or a snapshot and its compaction.

    The fields take effect in this order:

    1. `snapshot` replaces the whole log if the log lacks its index and term, and otherwise removes no entries. It
       also raises the commit index to its own index. A snapshot with the same index as the last one replaces that one,
       which was damaged.
    2. `entries` replace the log from their first index on.
    3. `hard_state` is stored.
    4. The entries up to and including `compact_to` are deleted.

    `sync` is `Ready.must_sync`. Without it, the write survives a process crash, but perhaps not a power failure.
    """

    group: int
    entries: list[Entry] = field(default_factory=list)
    hard_state: HardState | None = None
    snapshot: Snapshot | None = None
    compact_to: int = 0
    sync: bool = True


@dataclass(frozen=True, slots=True)
class GroupRecord:
    """Registers a current or former group of this node. It must precede the group's other records. Always synced."""

    group: int
    """The number that identifies the group in messages and in the log."""
    name: str
    founding: int
    """The id of the group's history, from its initial members or a recovery; 0 until a joining node has heard from a
    member.
    """
    is_destroyed: bool = False
    """True if the group's log was deleted; a group with this id can never be created here again."""


@dataclass(frozen=True, slots=True)
class Admission:
    """Records that a member has admitted this node to its cluster. Always synced."""

    cluster_id: str


@dataclass(frozen=True, slots=True)
class NodesRecord:
    """The addresses of the cluster's nodes, as its network encodes them. It replaces the previous NodesRecord, and is
    never synced, so a power failure may restore an older one.
    """

    text: str


Record = Write | GroupRecord | Admission | NodesRecord


class LogStore(Protocol):
    """The interface of a log backend, which stores the logs of all groups on one node.

    Opening a store must sync its contents to disk. A killed process may have left data unsynced, and the node relies on
    that data in its answers to other nodes without writing it again.

    Test your implementation with `rafttest.storage`, as docs/host/reference.md describes.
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
