"""TailStorage: the log of a group as the core reads it, with old entries left in the store.

    first_index() ......... tail.first_index() .......... last_index()
       in the store, read back     |  in memory too: `Memory` has a bound for the tails of all groups

What was written last is what followers need; one that is far behind has to wait for the disk. It reads as much as one
message holds, most often from the system's cache, and the event loop waits for that.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterable

from pyraft import CompactedError, MemoryStorage, SnapshotOutOfDateError, UnavailableError
from pyraft.host.errors import LogError
from pyraft.host.log.directory import DataDirectoryError
from raftpb import ConfState, Entry, HardState, Snapshot, SnapshotMetadata
from raftpb.errors import with_cause

MEMORY_BYTES: int = 16 << 20
"""Bytes of entries that the tails of all groups of a store may have."""

_STEP: int = 4096
"""Bytes of entries that are counted, and forgotten, together."""

Read = Callable[[int, int, int], list[Entry]]
"""Return the entries [lo, hi) within so many encoded bytes, at least one. Raises CompactedError if they are gone."""


class Memory:
    """Counts what the tails of all groups of a store have in memory: the oldest goes first, of whichever group."""

    def __init__(self) -> None:
        """Allow MEMORY_BYTES."""
        self._limit = MEMORY_BYTES
        self._size = 0
        self._parts: deque[tuple[TailStorage, int, int]] = deque()

    def add(self, storage: TailStorage, last: int, size: int) -> None:
        """Count `size` bytes of entries, up to `last`, and forget others if it is too much."""
        self._parts.append((storage, last, size))
        self._size += size
        while self._size > self._limit:
            oldest, index, freed = self._parts.popleft()
            self._size -= freed
            oldest.forget(index)


class TailStorage:
    """A WritableStorage. All methods are called in one thread, which need not be that of the store."""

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
        """Begin with what the store holds. `base`: index and term of the last entry that was compacted. `terms`: the
        terms of what follows, up to `last`, each with the index at which it begins.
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
        """As in Storage."""
        return self._hard_state, self._snapshot.metadata.conf_state

    def first_index(self) -> int:
        """As in Storage."""
        return self._offset + 1

    def last_index(self) -> int:
        """As in Storage."""
        return self._tail.last_index()

    def snapshot(self) -> Snapshot:
        """As in Storage."""
        return self._snapshot

    def term(self, index: int) -> int:
        """As in Storage; never waits."""
        if index <= self._offset:
            if index == self._offset:
                return self._offset_term
            raise CompactedError
        if self._terms and index <= self.last_index():
            return self._terms[bisect_right(self._terms, index, key=_index) - 1][1]
        raise UnavailableError

    def entries(self, lo: int, hi: int, max_size: int) -> list[Entry]:
        """As in Storage; may wait for the disk. Raises LogError if it cannot be read, or is not what was written."""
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
        """As in MemoryStorage."""
        self._hard_state = hard_state

    def append(self, entries: list[Entry]) -> None:
        """As in MemoryStorage."""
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
        """As in MemoryStorage."""
        index, term, current = snapshot.metadata.index, snapshot.metadata.term, self._snapshot.metadata.index
        if 0 < current >= index or index < self._offset or (index == 0 and self.last_index() > 0):
            raise SnapshotOutOfDateError(f"a snapshot at {index} cannot replace a log with one at {current}")
        self._snapshot = snapshot
        self._offset, self._offset_term = index, term
        self._terms = []
        self._tail = _tail_after(index, term)

    def create_snapshot(self, index: int, conf_state: ConfState, data: bytes) -> Snapshot:
        """As in MemoryStorage."""
        if index <= self._snapshot.metadata.index:
            raise SnapshotOutOfDateError(f"a snapshot at {self._snapshot.metadata.index} is already there")
        self._snapshot = Snapshot(data, SnapshotMetadata(conf_state, index, self.term(index)))
        return self._snapshot

    def compact(self, index: int) -> None:
        """As in MemoryStorage."""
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
        """Have entries up to `index` in memory no more."""
        tail = self._tail
        if tail.first_index() <= index <= tail.last_index():
            tail.compact(index)


def _index(run: tuple[int, int]) -> int:
    return run[0]


def _tail_after(index: int, term: int) -> MemoryStorage:
    """Return a log that begins after the entry at `index`."""
    tail = MemoryStorage()
    if index > 0:
        tail.apply_snapshot(Snapshot(b"", SnapshotMetadata(ConfState(), index, term)))
    return tail
