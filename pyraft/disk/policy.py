"""SnapshotPolicy: when to take a snapshot and how far to compact the log. Shared by hosts and `pyraft.io`.

The cost of a snapshot grows with the state. So a limit left at its default is only a minimum: the log first grows to a
multiple of the last snapshot's size (thesis §5.1.2), provided that replaying it at startup stays fast.

Estimated replay time: the time that applying took, plus 25 microseconds per entry, plus the bytes at 200 MB/s.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from pyraft import NO_LIMIT, Progress, ProgressState, Storage

LOG_PER_SNAPSHOT: Final = 4
"""With default limits, the log may grow to this multiple of the last snapshot's size."""
REPLAY_SECONDS: Final = 5.0
"""Once a default limit is reached, the log grows no further if replaying it at startup would take this long."""
_READ_SECONDS_PER_ENTRY: Final = 25e-6
_READ_BYTES_PER_SECOND: Final = 200e6

_MIN_PAGE: Final = 16
_MAX_PAGE: Final = 2048
_PAGE_BYTES: Final = 256 << 10
"""Target size of one log read, which may hit the disk. The entry count is estimated from the previous page."""


class Unset(int):
    """An int that marks a limit's default, to distinguish it from the same value set explicitly."""

    __slots__ = ()


SNAPSHOT_ENTRIES: Final[int] = Unset(10_000)
SNAPSHOT_BYTES: Final[int] = Unset(16 << 20)
SLOW_FOLLOWER_BYTES: Final = 64 << 20


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotPolicy:
    """Snapshot and compaction limits, with the same names and meanings as in `GroupOptions`."""

    snapshot_entries: int = SNAPSHOT_ENTRIES
    snapshot_bytes: int = SNAPSHOT_BYTES
    catch_up_entries: int = 0
    catch_up_bytes: int = NO_LIMIT
    slow_follower_bytes: int = SLOW_FOLLOWER_BYTES
    log_per_snapshot: float | None = None
    """None stands for `LOG_PER_SNAPSHOT`."""

    def is_log_long(self, entries: int, size: int, snapshot_size: int, apply_seconds: float = 0.0) -> bool:
        """Return True if a snapshot is due, given the `entries` and `size` bytes applied since the last snapshot.

        `snapshot_size` is that snapshot's size in bytes, and `apply_seconds` the time that applying the entries took.
        """
        has_enough_entries = entries >= self.snapshot_entries
        has_enough_bytes = size >= self.snapshot_bytes
        if not (has_enough_entries or has_enough_bytes):
            return False
        if has_enough_entries and not isinstance(self.snapshot_entries, Unset):
            return True
        if has_enough_bytes and not isinstance(self.snapshot_bytes, Unset):
            return True
        replay_seconds = apply_seconds + entries * _READ_SECONDS_PER_ENTRY + size / _READ_BYTES_PER_SECOND
        factor = LOG_PER_SNAPSHOT if self.log_per_snapshot is None else self.log_per_snapshot
        return size >= factor * snapshot_size or replay_seconds >= REPLAY_SECONDS

    def estimate_freed(self, entries: int, size: int, lag: int) -> int:
        """Estimate how many of the log's `size` bytes a snapshot frees, if a follower lacks the last `lag` `entries`.

        Assumes entries of equal size, to avoid reading the log.
        """
        near = min(self.catch_up_bytes, size * min(self.catch_up_entries, entries) // entries)
        awaited = min(self.slow_follower_bytes, size * min(lag, entries) // entries)
        return size - max(near, awaited)

    def search_compaction(self, storage: Storage, index: int, needed: int) -> Iterator[int]:
        """Find the compaction index after a snapshot at `index`, if followers need the entries from `needed` on.

        A slow follower may need hundreds of thousands of entries, so this yields 0 after each page that must be kept,
        letting the caller do other work. It finally yields the index, unless all entries must be kept.
        """
        first, last = storage.first_index(), index
        count = size = 0
        page = _MIN_PAGE
        while last >= first:
            entries = storage.entries(max(first, last + 1 - page), last + 1, NO_LIMIT)
            begin = size
            for entry in reversed(entries):
                count, size = count + 1, size + entry.encoded_size()
                is_near = count <= self.catch_up_entries and size <= self.catch_up_bytes
                if not is_near and (entry.index < needed or size > self.slow_follower_bytes):
                    yield entry.index
                    return
            last -= len(entries)
            page = max(1, min(_MAX_PAGE, _PAGE_BYTES * len(entries) // (size - begin)))
            yield 0


def needed_from(progress: Mapping[int, Progress], me: int, applied: int) -> int:
    """Return the lowest index still needed by a follower that is responsive or has data in flight."""
    needed = applied + 1
    for one in progress.values():
        # A follower is silent while much data is in flight on a slow link; if the link breaks, the state becomes Probe.
        if one.id != me and (one.recent_active or one.state is not ProgressState.StateProbe):
            is_receiving = one.state is ProgressState.StateSnapshot
            needed = min(needed, (one.pending_snapshot if is_receiving else one.match) + 1)
    return needed
