"""Locations: the in-memory index of each group's entries and snapshot in the segments, and of live bytes per segment.

An item holds consecutive entries. For old entries, memory holds only five numbers per item, in arrays:

    firsts      1        5        6            20
    items       [1 .. 4] [5 .. 9] [6 .. 19]    [20 .. 24]        of [5 .. 9] only 5 is left

Invariant: an item is valid from its first entry up to where the next item begins. `live` counts each segment's bytes in
items that are still needed; a segment without any can be freed.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final, NamedTuple

from pyraft.host.log import records
from pyraft.host.log.segments import frames
from pyraft.host.log.segments.frames import ITEM
from raftpb import SnapshotMetadata

_AT_BITS: Final = 36
"""The number of bits for an offset, which limits a segment to 64 GiB."""


class Location(NamedTuple):
    """The segment, offset, length and checksum of an item's content."""

    segment: int
    at: int
    length: int
    crc: int


@dataclass(frozen=True, slots=True)
class StoredSnapshot:
    """A snapshot in a segment."""

    metadata: SnapshotMetadata
    location: Location


class GroupLocations:
    """The on-disk locations of one group's snapshot and items (runs of entries), in parallel arrays."""

    __slots__ = ("checks", "counts", "firsts", "positions", "snapshot", "terms")

    def __init__(self) -> None:
        self.firsts = array("Q")
        self.terms = array("Q")
        self.counts = array("I")
        self.positions = array("Q")
        self.checks = array("Q")
        self.snapshot: StoredSnapshot | None = None

    def find(self, index: int) -> int:
        """Return the array position of the item that holds log index `index`; -1 if there is none."""
        found = len(self.firsts) - 1
        if found >= 0 and index < self.firsts[found]:  # Each append asks about the last item, which needs no search.
            found = bisect_right(self.firsts, index) - 1
        return found if found >= 0 and index < self.firsts[found] + self.counts[found] else -1

    def term_at(self, index: int) -> int | None:
        """Return the term of an entry; None if it is not there."""
        found = self.find(index)
        return None if found < 0 else self.terms[found]

    def location(self, item: int) -> Location:
        """Return where an item is."""
        position, check = self.positions[item], self.checks[item]
        return Location(position >> _AT_BITS, position & (1 << _AT_BITS) - 1, check >> 32, check & 0xFFFFFFFF)

    def runs(self) -> Iterator[tuple[int, int]]:
        """Yield the terms of the log, each with the index at which it begins."""
        last = -1
        for first, term in zip(self.firsts, self.terms, strict=True):
            if term != last:
                yield first, term
                last = term

    def gap(self, offset: int, last: int) -> int:
        """Return the first index of offset+1 .. last that is missing, or whose term is lower than the one before; 0 if
        there is none.
        """
        next, term = offset + 1, 0
        for item, first in enumerate(self.firsts):
            if first > next or self.terms[item] < term:
                return next
            term = self.terms[item]
            next = max(offset + 1, first + self.counts[item])
        return next if next <= last else 0


class Locations:
    """The on-disk locations of all groups' entries and snapshots."""

    def __init__(self) -> None:
        self.groups: dict[int, GroupLocations] = {}
        self.live: dict[int, int] = {}
        """The number of bytes that are still needed, by segment number."""

    def of(self, group: int) -> GroupLocations:
        """Return the locations of `group`, and create an empty set if it has none."""
        found = self.groups.get(group)
        if found is None:
            found = self.groups[group] = GroupLocations()
        return found

    def take(self, kind: int, group: int, content: bytes | memoryview, location: Location) -> None:
        """Update the index for an item that was written at `location`."""
        if kind == frames.ENTRIES:
            first, term, count, _ = frames.ENTRIES_HEAD.unpack_from(content)
            self.add(group, first, term, count, location)
        elif kind == frames.NUMBERS:
            log = records.decode_numbers(group, content)
            self.trim(group, log.offset, log.last)
        elif kind == frames.COPIED:
            first, term, count, _ = frames.ENTRIES_HEAD.unpack_from(content)
            self.copy(group, first, term, count, location)
        elif kind == frames.SNAPSHOT:
            self.set_snapshot(group, StoredSnapshot(records.decode_metadata(content)[0], location))
        elif kind == frames.GROUP and records.decode_group(group, bytes(content)).is_destroyed:
            self.drop(group)

    def add(self, group: int, first: int, term: int, count: int, location: Location) -> None:
        """Note entries that replace whatever was at or above `first`."""
        here = self.of(group)
        if here.firsts and here.firsts[-1] >= first:
            self._delete(here, bisect_left(here.firsts, first), len(here.firsts))
        self._insert(here, len(here.firsts), first, term, count, location)

    def copy(self, group: int, first: int, term: int, count: int, location: Location) -> None:
        """Point existing entries to their new copy at `location`."""
        here = self.of(group)
        item = bisect_left(here.firsts, first)
        self._delete(here, item, bisect_left(here.firsts, first + count))
        self._insert(here, item, first, term, count, location)

    def trim(self, group: int, offset: int, last: int) -> None:
        """Drop the items that have no entry in offset+1 .. last."""
        here = self.groups.get(group)
        if here is None or not here.firsts:
            return
        if here.firsts[-1] > last:
            self._delete(here, bisect_right(here.firsts, last), len(here.firsts))
        if here.firsts and here.firsts[0] <= offset:
            self._delete(here, 0, len(here.firsts) if offset >= last else bisect_right(here.firsts, offset + 1) - 1)

    def set_snapshot(self, group: int, snapshot: StoredSnapshot | None) -> None:
        """Record the location of a group's snapshot, replacing the previous one."""
        here = self.of(group)
        if here.snapshot is not None:
            before = here.snapshot.location
            self.live[before.segment] -= before.length + ITEM.size
        here.snapshot = snapshot
        if snapshot is not None:
            location = snapshot.location
            self.live[location.segment] = self.live.get(location.segment, 0) + location.length + ITEM.size

    def drop(self, group: int) -> None:
        """Drop all locations of a group."""
        if group in self.groups:
            self.set_snapshot(group, None)
            here = self.groups.pop(group)
            self._delete(here, 0, len(here.firsts))

    def needed(self, group: int, first: int, location: Location) -> int:
        """Return how many entries of the item at `location`, which begins at index `first`, are still live."""
        here = self.groups.get(group)
        if here is None:
            return 0
        item = bisect_left(here.firsts, first)
        if item == len(here.firsts) or here.positions[item] != location.segment << _AT_BITS | location.at:
            return 0
        count = here.counts[item]
        return count if item + 1 == len(here.firsts) else min(count, here.firsts[item + 1] - first)

    def _insert(self, here: GroupLocations, item: int, first: int, term: int, count: int, location: Location) -> None:
        segment, at, length, crc = location
        here.firsts.insert(item, first)
        here.terms.insert(item, term)
        here.counts.insert(item, count)
        here.positions.insert(item, segment << _AT_BITS | at)
        here.checks.insert(item, length << 32 | crc)
        self.live[segment] = self.live.get(segment, 0) + length + ITEM.size

    def _delete(self, here: GroupLocations, begin: int, end: int) -> None:
        for item in range(begin, end):
            self.live[here.positions[item] >> _AT_BITS] -= (here.checks[item] >> 32) + ITEM.size
        for column in (here.firsts, here.terms, here.counts, here.positions, here.checks):
            del column[begin:end]
