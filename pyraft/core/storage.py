"""Storage: the application's log, as the core reads it.

The application writes the log, as each Ready says; the core only reads it. It keeps recent entries in memory, so it
seldom reads. Any class with these methods is a Storage.

Source: etcd storage.go Storage.
"""

from typing import Protocol

from raftpb.message import ConfState, Entry, HardState, Snapshot


class Storage(Protocol):
    """The protocol through which a node reads its stored log: a snapshot, and the entries after it.

    If a method raises an exception that is not documented here, the node stops permanently, because it cannot know what
    the disk contains. Later calls to the node raise `NodeFailedError`.
    """

    def initial_state(self) -> tuple[HardState, ConfState]:
        """Return the hard state that was last written, and the members listed in the snapshot.

        The node calls this method once, at startup. If `Config.conf_state` is set, it uses those members instead.
        """
        ...

    def entries(self, lo: int, hi: int, max_size: int, /) -> list[Entry]:
        """Return a range of entries from the log.

        Args:
            lo: The index of the first entry.
            hi: The index after the last entry.
            max_size: A limit on the total encoded size. Stop before the entry that would exceed it, but always return
                at least one entry.

        Raises:
            CompactedError: `lo` is below `first_index()`.
            UnavailableError: A requested entry is missing.
        """
        ...

    def term(self, index: int, /) -> int:
        """Return the term of the entry at `index`.

        Raises:
            CompactedError: `index` is below `first_index() - 1`.
            UnavailableError: `index` is above `last_index()`.
        """
        ...

    def first_index(self) -> int:
        """Return the lowest index that `entries` accepts. Earlier entries were compacted or replaced by a snapshot."""
        ...

    def last_index(self) -> int:
        """Return the index of the last entry, or the snapshot's index if no entry follows the snapshot."""
        ...

    def snapshot(self) -> Snapshot:
        """Return the most recent snapshot.

        Raises:
            SnapshotUnavailableError: The snapshot is still being made. A leader that wants to send it asks again, but a
                starting node asks only once. Without `Config.applied` and `Config.conf_state`, that node then returns
                every committed entry of the log, including those that the snapshot covers.
        """
        ...


class WritableStorage(Storage, Protocol):
    """A Storage that a `ReadyLoop` updates with the data that `Duties.persist` has made durable elsewhere.

    `MemoryStorage` implements it, and documents each method. Another implementation may keep old entries on disk and
    read them back in `entries`. All calls come from the thread that owns the loop.
    """

    def set_hard_state(self, hard_state: HardState, /) -> None:
        """Store the term, vote and commit index in `hard_state`, replacing the previous values."""
        ...

    def append(self, entries: list[Entry], /) -> None:
        """Add entries to the log, after deleting any stored entries from the first new index onwards."""
        ...

    def apply_snapshot(self, snapshot: Snapshot, /) -> None:
        """Store `snapshot`, and discard all entries in the log."""
        ...

    def create_snapshot(self, index: int, conf_state: ConfState, data: bytes, /) -> Snapshot:
        """Store and return a snapshot of the application's state as of log index `index`. No log entries are
        deleted.
        """
        ...

    def compact(self, index: int, /) -> None:
        """Delete the log entries up to and including `index`."""
        ...
