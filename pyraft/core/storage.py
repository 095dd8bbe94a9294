"""Storage: the application's log, as the core reads it.

The application writes the log, as each Ready says; the core only reads it. It keeps recent entries in memory, so it
seldom reads. Any class with these methods is a Storage.

Source: etcd storage.go Storage.
"""

from typing import Protocol

from raftpb.message import ConfState, Entry, HardState, Snapshot


class Storage(Protocol):
    """The stable part of the log: a snapshot up to some index, and the entries after it.

    Any exception other than the errors named here stops the node for good (`NodeFailedError`), because it must not
    guess what the disk contains.
    """

    def initial_state(self) -> tuple[HardState, ConfState]:
        """The hard state last written and the configuration of the snapshot; asked once, at the start. The node takes
        `Config.conf_state` instead of that configuration where it is given.
        """
        ...

    def entries(self, lo: int, hi: int, max_size: int, /) -> list[Entry]:
        """Entries of index [lo, hi), cut before the first that would exceed `max_size` encoded bytes, but at least one.

        Raises CompactedError if `lo` is below `first_index()`, UnavailableError if an entry is missing.
        """
        ...

    def term(self, index: int, /) -> int:
        """Term of the entry at `index` in [first_index() - 1, last_index()].

        Raises CompactedError below that range, UnavailableError above it.
        """
        ...

    def first_index(self) -> int:
        """Index of the first entry that `entries` can give: one above the snapshot, or above what was compacted."""
        ...

    def last_index(self) -> int:
        """Index of the last entry, or of the snapshot if there is none after it."""
        ...

    def snapshot(self) -> Snapshot:
        """The most recent snapshot.

        Raises SnapshotUnavailableError while one is being made; the core asks again.
        """
        ...


class WritableStorage(Storage, Protocol):
    """A Storage that a `ReadyLoop` keeps up to date: it writes here what `Duties.persist` has made durable elsewhere.

    `MemoryStorage` is one, and says what each method does. Another one may leave old entries on the disk and read them
    back in `entries`. All calls come from the thread that owns the loop.
    """

    def set_hard_state(self, hard_state: HardState, /) -> None:
        """Keep `hard_state` in place of the previous one."""
        ...

    def append(self, entries: list[Entry], /) -> None:
        """Write `entries`, deleting whatever was at or above the first one's index."""
        ...

    def apply_snapshot(self, snapshot: Snapshot, /) -> None:
        """Replace the log by `snapshot`."""
        ...

    def create_snapshot(self, index: int, conf_state: ConfState, data: bytes, /) -> Snapshot:
        """Keep and return a snapshot of the state at `index`; the log stays."""
        ...

    def compact(self, index: int, /) -> None:
        """Forget the entries up to and with `index`."""
        ...
