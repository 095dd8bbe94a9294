"""Unstable: the tail of the log that is in memory.

    base            offset           offset_in_progress        last
     |  on disk, not  |  being written     |  not handed out     |
     |  applied yet   |  by the app        |  for writing yet    |

Entries below `offset` are on disk. They stay in memory until they are handed out for applying, so that normal operation
never reads the Storage, and `KEPT_BYTES` limits their size. A snapshot from a leader is also held here until it is
durable. Meanwhile it is the only source for the log below `base`.

Invariants: last + 1 = base + len(entries); base <= offset <= offset_in_progress <= last + 1; a returned list is never
shared with `entries`.

Source: etcd log_unstable.go.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, final

from pyraft.core.log_reader import UNKNOWN
from pyraft.core.types import u64
from raftpb.message import NO_ENTRIES, Entry, Snapshot

KEPT_BYTES: Final = 1 << 20
"""The most payload bytes of durable entries kept in memory for applying. Beyond it, they are read from the Storage."""


@final
@dataclass(slots=True, init=False)
class Unstable:
    """The in-memory tail, and the snapshot before it if that is not durable yet."""

    entries: list[Entry]
    last: u64
    """Index of the last entry of the whole log."""
    base: u64
    base_term: u64
    """The term of the entry at `base - 1`, or `UNKNOWN` if it is not cached yet."""
    offset: u64
    offset_in_progress: u64
    snapshot: Snapshot | None
    snapshot_in_progress: bool
    kept_bytes: u64

    def __init__(self, next_index: u64 = 1) -> None:
        self.entries = []
        self.last = next_index - 1
        self.base = next_index
        self.base_term = UNKNOWN
        self.offset = next_index
        self.offset_in_progress = next_index
        self.snapshot = None
        self.snapshot_in_progress = False
        self.kept_bytes = 0

    def clone(self) -> Unstable:
        """Return an independent copy."""
        made = Unstable(self.base)
        made.entries = self.entries[:]
        made.last = self.last
        made.base_term = self.base_term
        made.offset = self.offset
        made.offset_in_progress = self.offset_in_progress
        made.snapshot = self.snapshot
        made.snapshot_in_progress = self.snapshot_in_progress
        made.kept_bytes = self.kept_bytes
        return made

    def term_or_unknown(self, index: u64) -> u64:
        """Return the term at `index` if it is known without asking the Storage, or else `UNKNOWN`."""
        position: u64 = index - self.base
        if position < 0:
            return self.base_term if position == -1 else UNKNOWN
        if index > self.last:
            return UNKNOWN
        return self.entries[position].term

    def has_entries(self) -> bool:
        """Return True if any entry is not yet known to be durable."""
        return self.offset <= self.last

    def next_entries(self) -> list[Entry]:
        """Return the entries that have not yet been handed to the application to write."""
        if self.offset_in_progress > self.last:
            return NO_ENTRIES
        return self.entries[self.offset_in_progress - self.base :]

    def next_snapshot(self) -> Snapshot | None:
        """Return the pending snapshot, or None if there is none or it is already being written."""
        return None if self.snapshot_in_progress else self.snapshot

    def accept_in_progress(self) -> None:
        """Mark all entries and the snapshot as handed to the application to write."""
        self.offset_in_progress = self.last + 1
        self.snapshot_in_progress = self.snapshot is not None

    def stable_to(self, term: u64, index: u64) -> None:
        """Mark everything up to (`term`, `index`) as durable.

        Do nothing if that entry is absent or was replaced, so that a late response for an overwritten entry cannot mark
        its replacement as durable.
        """
        if index < self.offset or self.term_or_unknown(index) != term:
            return
        position: u64 = self.offset - self.base
        while position <= index - self.base:
            self.kept_bytes += len(self.entries[position].data)
            position += 1
        self.offset = index + 1
        if self.offset_in_progress < self.offset:
            self.offset_in_progress = self.offset
        if self.kept_bytes > KEPT_BYTES:
            self.release(index)

    def stable_snapshot_to(self, index: u64) -> None:
        """Drop the pending snapshot from memory if its index is `index`, because it is now durable."""
        if self.snapshot is not None and self.snapshot.metadata.index == index:
            self.snapshot = None
            self.snapshot_in_progress = False

    def release(self, index: u64) -> None:
        """Drop the durable entries up to `index` from memory."""
        if index >= self.offset:
            index = self.offset - 1
        if index < self.base:
            return
        count: u64 = index - self.base + 1
        self.base_term = self.entries[count - 1].term
        if index == self.offset - 1:
            self.kept_bytes = 0
        else:
            for position in range(count):
                self.kept_bytes -= len(self.entries[position].data)
        if count == len(self.entries):
            self.entries.clear()
        else:
            del self.entries[:count]
        self.base = index + 1

    def give_away(self) -> list[Entry]:
        """Remove all entries, which must be durable, and return their list without copying it."""
        entries = self.entries
        self.base_term = entries[len(entries) - 1].term
        self.base = self.last + 1
        self.kept_bytes = 0
        self.entries = []
        return entries

    def restore(self, snapshot: Snapshot) -> None:
        """Discard all entries, and hold `snapshot` as the new start of the log."""
        self.entries = []
        self.last = snapshot.metadata.index
        self.base = self.last + 1
        self.base_term = snapshot.metadata.term
        self.offset = self.base
        self.offset_in_progress = self.base
        self.snapshot = snapshot
        self.snapshot_in_progress = False
        self.kept_bytes = 0

    def truncate_and_append(self, entries: list[Entry]) -> None:
        """Append `entries`, first truncating from the index of the first one, which must be at most `last + 1`.

        Replaced positions must be written again, even if a write for them is in flight.
        """
        first: u64 = entries[0].index
        follows = first == self.last + 1
        self.last = first + len(entries) - 1
        if follows:
            if len(entries) == 1:
                self.entries.append(entries[0])
            else:
                self.entries.extend(entries)
            return
        if first <= self.base:
            if first < self.base:
                self.base_term = UNKNOWN
            self.base = first
            self.entries = list(entries)
            self.kept_bytes = 0
        else:
            for position in range(first - self.base, self.offset - self.base):
                self.kept_bytes -= len(self.entries[position].data)
            del self.entries[first - self.base :]
            self.entries.extend(entries)
        if first < self.offset:
            self.offset = first
        if first < self.offset_in_progress:
            self.offset_in_progress = first
