"""TailStorage: a group's log for the Raft core, with recent entries in memory and old ones left in the store.

    first_index() ......... tail.first_index() .......... last_index()
      in the store, read on demand  |  also in memory: `Memory` limits the total size of all groups' tails

Followers usually need the latest entries; only one that is far behind needs disk reads. Each read fetches one message's
worth, usually from the OS page cache, and blocks the event loop.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterable

from pyraft import CompactedError, MemoryStorage, SnapshotOutOfDateError, UnavailableError
from pyraft.disk.directory import DataDirectoryError
from pyraft.host.errors import LogError
from raftpb import ConfState, Entry, HardState, Snapshot, SnapshotMetadata
from raftpb.errors import with_cause

MEMORY_BYTES: int = 16 << 20
"""The limit in bytes for the in-memory entries of all groups of a store."""

_STEP: int = 4096
"""In-memory entries are counted and evicted in chunks of at least this many bytes."""

Read = Callable[[int, int, int], list[Entry]]
"""Returns entries [lo, hi) up to a limit in encoded bytes, but at least one. Raises CompactedError if they are gone."""


class Memory:
    """The shared memory budget for the cached entries of a store's groups. It evicts the oldest, of any group."""

    def __init__(self) -> None:
        """Start with no entries counted, and a limit of MEMORY_BYTES."""
        self._limit = MEMORY_BYTES
        self._size = 0
        self._parts: deque[tuple[TailStorage, int, int]] = deque()

    def add(self, storage: TailStorage, last: int, size: int) -> None:
        """Count `size` bytes of entries up to index `last`, and evict the oldest entries while over the limit."""
        self._parts.append((storage, last, size))
        self._size += size
        while self._size > self._limit:
            oldest, index, freed = self._parts.popleft()
            self._size -= freed
            oldest.forget(index)


class TailStorage:
    """A WritableStorage that reads old entries from the store. Use it in one thread, which need not be the store's."""

    def __init__(
        self,
        state: HardState,
        snapshot: Snapshot,
        base: tuple[int, int],
        last: int,
        terms: Iterable[tuple[int, int]],
        read: Read,
        memory: Memory,
    ) -> None:
        """Start from the stored log. `base` is the index and term of the last compacted entry. `terms` lists the first
        index and the term of each run of entries after it, up to `last`.
        """
        self._hard_state = state
        self._snapshot = snapshot
        self._offset, self._offset_term = base
        self._terms = list(terms)
        self._read = read
        self._memory = memory
        self._uncounted = 0
        self._tail = _tail_after(last, self._terms[-1][1] if last > self._offset else self._offset_term)

    # -- what the core reads

    def initial_state(self) -> tuple[HardState, ConfState]:
        """Return the hard state, and the snapshot's configuration."""
        return self._hard_state, self._snapshot.metadata.conf_state

    def first_index(self) -> int:
        """Return the index of the first entry that is not compacted."""
        return self._offset + 1

    def last_index(self) -> int:
        """Return the index of the last entry."""
        return self._tail.last_index()

    def snapshot(self) -> Snapshot:
        """Return the latest snapshot."""
        return self._snapshot

    def term(self, index: int) -> int:
        """Return the term at `index`, without disk I/O. Raises CompactedError or UnavailableError."""
        if index <= self._offset:
            if index == self._offset:
                return self._offset_term
            raise CompactedError
        if self._terms and index <= self.last_index():
            return self._terms[bisect_right(self._terms, index, key=_index) - 1][1]
        raise UnavailableError

    def entries(self, lo: int, hi: int, max_size: int) -> list[Entry]:
        """Return entries [lo, hi) like `Storage.entries`. May block on disk; raises LogError if the data is unreadable
        or damaged.
        """
        tail = self._tail
        first = tail.first_index()
        if lo >= first or lo >= hi:
            return tail.entries(lo, hi, max_size)
        if lo <= self._offset:
            raise CompactedError
        if hi > self.last_index() + 1:
            raise UnavailableError
        try:
            found = self._read(lo, min(hi, first), max_size)
        except (OSError, DataDirectoryError) as error:
            raise with_cause(LogError("reading old entries", str(error)), error) from error
        if hi > first and found[-1].index == first - 1:
            left = max_size - sum(entry.encoded_size() for entry in found)
            if tail.entries(first, first + 1, 0)[0].encoded_size() <= left:
                found += tail.entries(first, hi, left)
        return found

    # -- what the application writes

    def set_hard_state(self, hard_state: HardState) -> None:
        """Replace the hard state."""
        self._hard_state = hard_state

    def append(self, entries: list[Entry]) -> None:
        """Append `entries`, replacing any existing entries from their first index on."""
        entries = [entry for entry in entries if entry.index > self._offset] if self._overlaps(entries) else entries
        if not entries:
            return
        first = entries[0].index
        if first < self._tail.first_index():
            self._tail = _tail_after(first - 1, self.term(first - 1))
        self._tail.append(entries)
        terms = self._terms
        while terms and terms[-1][0] >= first:
            terms.pop()
        for entry in entries:
            if not terms or terms[-1][1] != entry.term:
                terms.append((entry.index, entry.term))
            self._uncounted += len(entry.data) + 64
        if self._uncounted >= _STEP:
            size, self._uncounted = self._uncounted, 0
            self._memory.add(self, entries[-1].index, size)

    def _overlaps(self, entries: list[Entry]) -> bool:
        return bool(entries) and entries[0].index <= self._offset

    def apply_snapshot(self, snapshot: Snapshot) -> None:
        """Replace the whole log with `snapshot`. Raises SnapshotOutOfDateError if it is not newer."""
        index, term, current = snapshot.metadata.index, snapshot.metadata.term, self._snapshot.metadata.index
        if 0 < current >= index or index < self._offset or (index == 0 and self.last_index() > 0):
            raise SnapshotOutOfDateError(f"a snapshot at {index} cannot replace a log with one at {current}")
        self._snapshot = snapshot
        self._offset, self._offset_term = index, term
        self._terms = []
        self._tail = _tail_after(index, term)

    def create_snapshot(self, index: int, conf_state: ConfState, data: bytes) -> Snapshot:
        """Record and return a snapshot at `index`. Raises SnapshotOutOfDateError if it is not newer."""
        if index <= self._snapshot.metadata.index:
            raise SnapshotOutOfDateError(f"a snapshot at {self._snapshot.metadata.index} is already there")
        self._snapshot = Snapshot(data, SnapshotMetadata(conf_state, index, self.term(index)))
        return self._snapshot

    def compact(self, index: int) -> None:
        """Discard the entries up to and including `index`. Raises CompactedError if that was done already."""
        if index <= self._offset:
            raise CompactedError(f"the log is compacted up to {self._offset} already")
        term = self.term(index)
        if index >= self._tail.first_index():
            self._tail.compact(index)
        self._offset, self._offset_term = index, term
        run = bisect_right(self._terms, index + 1, key=_index) - 1
        del self._terms[: max(0, run)]
        if index == self.last_index():
            self._terms = []

    def forget(self, index: int) -> None:
        """Evict the entries up to `index` from memory; they stay in the store."""
        tail = self._tail
        if tail.first_index() <= index <= tail.last_index():
            tail.compact(index)


def _index(run: tuple[int, int]) -> int:
    return run[0]


def _tail_after(index: int, term: int) -> MemoryStorage:
    """Return an empty log that begins after the entry with `index` and `term`."""
    tail = MemoryStorage()
    if index > 0:
        tail.apply_snapshot(Snapshot(b"", SnapshotMetadata(ConfState(), index, term)))
    return tail
