"""Logs: the snapshot and the entries of each group, read back from the segments."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from functools import partial
from operator import attrgetter
from threading import Lock

from pyraft import CompactedError, WritableStorage
from pyraft.disk.directory import damaged
from pyraft.disk.transaction import LogSummary
from pyraft.host.log import records
from pyraft.host.log.segments import frames
from pyraft.host.log.segments.files import Segment
from pyraft.host.log.segments.locations import Location
from pyraft.host.log.segments.reading import FoundInSegments
from pyraft.host.log.tail import Memory, TailStorage
from pyraft.util.checksum import crc32
from raftpb import Entry, HardState, Snapshot


class Logs:
    """Loads the groups' logs from the segments, including segments added after opening."""

    def __init__(self, found: FoundInSegments, lock: Lock) -> None:
        """`lock` is held while the segments or the locations of `found` change."""
        self._segments = found.segments
        self._locations = found.locations
        self._lock = lock
        self._memory = Memory()

    def load(self, log: LogSummary) -> WritableStorage:
        """Return the storage for the log that the summary `log` describes."""
        group = log.group
        with self._lock:
            here = self._locations.of(group)
            snapshot = Snapshot()
            if here.snapshot is not None:
                content = self._content(here.snapshot.location)
                metadata, begin = records.decode_metadata(content)
                snapshot = Snapshot(content[begin:], metadata)
            terms = list(here.runs())
        state = HardState(log.term, log.vote, log.commit)
        base = (log.offset, log.offset_term)
        return TailStorage(state, snapshot, base, log.last, terms, partial(self._read_entries, group), self._memory)

    def _read_entries(self, group: int, lo: int, hi: int, max_size: int) -> list[Entry]:
        """Return entries [lo, hi) up to `max_size` encoded bytes, but at least one. Any thread may call this."""
        found: list[Entry] = []
        with self._lock:
            for entry in self._stored_entries(group, lo, hi):
                max_size -= entry.encoded_size()
                if max_size < 0 and found:
                    break
                found.append(entry)
        if not found:
            raise CompactedError
        return found

    def _stored_entries(self, group: int, lo: int, hi: int) -> Iterator[Entry]:
        """Yield the entries [lo, hi); yield nothing if entry `lo` is not stored."""
        here = self._locations.groups.get(group)
        item = -1 if here is None else here.find(lo)
        while here is not None and item >= 0 and lo < hi:
            is_last = item + 1 == len(here.firsts)
            end = hi if is_last else min(hi, here.firsts[item + 1])
            location = here.location(item)
            for entry in frames.decode_entries(self._content(location), self._segment(location).path):
                if lo <= entry.index < end:
                    yield entry
            lo = end
            item = -1 if is_last else item + 1

    def _segment(self, location: Location) -> Segment:
        return self._segments[bisect_left(self._segments, location.segment, key=attrgetter("number"))]

    def _content(self, location: Location) -> bytes:
        """Read an item, and check it."""
        segment = self._segment(location)
        content = segment.read(location.at, location.length)
        if crc32(content) != location.crc:
            raise damaged(segment.path, f"the record at byte {location.at} is corrupt")
        return content
