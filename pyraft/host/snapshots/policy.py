"""SnapshotPolicy: when a snapshot is due, and how much of the log may go after it. Hosts and `pyraft.io` share it.

A snapshot costs as much as the state is large. So a limit that nobody has set is only a minimum, and the log first
grows to a multiple of the last snapshot (thesis §5.1.2), as long as a start replays it soon.

The replay is estimated: the time that applying took, plus 25 microseconds for each entry, plus the bytes at 200 MB/s.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from pyraft import NO_LIMIT, Progress, ProgressState, Storage

LOG_PER_SNAPSHOT: Final = 4
"""Times the size of the last snapshot to which the log grows."""
REPLAY_SECONDS: Final = 5.0
"""It grows no further once a start would need so long for it: to apply it as it was applied, and to read it."""
_READ_SECONDS_PER_ENTRY: Final = 25e-6
_READ_BYTES_PER_SECOND: Final = 200e6

_LEAST_PAGE: Final = 16
_MOST_PAGE: Final = 2048
_PAGE_BYTES: Final = 256 << 10
"""So much of the log is read at a time, if entries are as long as those before. The disk may have it."""


class Unset(int):
    """The default of a limit. It reads as a number, and is told from the same number that somebody has set."""

    __slots__ = ()


SNAPSHOT_ENTRIES: Final[int] = Unset(10_000)
SNAPSHOT_BYTES: Final[int] = Unset(16 << 20)
SLOW_FOLLOWER_BYTES: Final = 64 << 20


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotPolicy:
    """The limits have the names and the meanings of those in `GroupOptions`."""

    snapshot_entries: int = SNAPSHOT_ENTRIES
    snapshot_bytes: int = SNAPSHOT_BYTES
    catch_up_entries: int = 0
    catch_up_bytes: int = NO_LIMIT
    slow_follower_bytes: int = SLOW_FOLLOWER_BYTES

    def is_log_long(self, entries: int, size: int, snapshot_size: int, apply_seconds: float = 0.0) -> bool:
        """Return True if `entries` of `size` bytes, applied since a snapshot of `snapshot_size`, call for another."""
        has_enough_entries = entries >= self.snapshot_entries
        has_enough_bytes = size >= self.snapshot_bytes
        if not (has_enough_entries or has_enough_bytes):
            return False
        if has_enough_entries and not isinstance(self.snapshot_entries, Unset):
            return True
        if has_enough_bytes and not isinstance(self.snapshot_bytes, Unset):
            return True
        replay_seconds = apply_seconds + entries * _READ_SECONDS_PER_ENTRY + size / _READ_BYTES_PER_SECOND
        return size >= LOG_PER_SNAPSHOT * snapshot_size or replay_seconds >= REPLAY_SECONDS

    def estimate_freed(self, entries: int, size: int, lag: int) -> int:
        """Return the bytes that a snapshot frees of `entries` of `size` bytes, if a follower lacks the last `lag`.

        All entries are taken to be equally long, so that the log need not be read.
        """
        near = min(self.catch_up_bytes, size * min(self.catch_up_entries, entries) // entries)
        awaited = min(self.slow_follower_bytes, size * min(lag, entries) // entries)
        return size - max(near, awaited)

    def search_compaction(self, storage: Storage, index: int, needed: int) -> Iterator[int]:
        """Find up to where the log may go after a snapshot at `index`, if followers need the entries from `needed` on.

        A slow follower may need hundreds of thousands of entries. So this yields 0 after each page that must stay, and
        the caller can do other work. It ends by yielding the index, unless all entries stay.
        """
        first, last = storage.first_index(), index
        count = size = 0
        page = _LEAST_PAGE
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
            page = max(1, min(_MOST_PAGE, _PAGE_BYTES * len(entries) // (size - begin)))
            yield 0


def needed_from(progress: Mapping[int, Progress], me: int, applied: int) -> int:
    """Return the lowest index that a follower which answers, or to which something is on its way, has not got."""
    needed = applied + 1
    for one in progress.values():
        # While much is on its way over a slow link, nothing is heard; if the link breaks, the state becomes Probe.
        if one.id != me and (one.recent_active or one.state is not ProgressState.StateProbe):
            is_receiving = one.state is ProgressState.StateSnapshot
            needed = min(needed, (one.pending_snapshot if is_receiving else one.match) + 1)
    return needed
