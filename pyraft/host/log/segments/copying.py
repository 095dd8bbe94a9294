"""Copier: incrementally collects the live data of a mostly obsolete segment, so that it can be rewritten."""

from __future__ import annotations

from collections.abc import Iterator

from pyraft.disk.directory import damaged
from pyraft.host.log.segments import frames
from pyraft.host.log.segments.files import Segment
from pyraft.host.log.segments.frames import Frame, Item, decode_frame
from pyraft.host.log.segments.locations import Location, Locations
from pyraft.util.checksum import crc32

_READ_BYTES = 256 << 10


class Copier:
    """Scans one segment for live entries and snapshots, a few frames at a time."""

    def __init__(self, segment: Segment) -> None:
        """Begin with the first frame."""
        self.segment = segment
        self._at = frames.HEADER_BYTES
        self._data = memoryview(b"")
        self._data_at = 0

    @property
    def is_done(self) -> bool:
        """True once the whole segment has been scanned."""
        return self._at >= self.segment.end

    def next(self, locations: Locations, budget: int) -> list[Item]:
        """Scan the next `budget` bytes, rounded up to whole frames, and return the live items in them."""
        found: list[Item] = []
        end = self._at + budget
        while self._at < end and not self.is_done:
            frame = self._frame()
            found += self._needed(frame, locations)
            self._at = self._data_at + frame.end
        return found

    def _frame(self) -> Frame:
        """Return the frame at the scan position, reading more of the file into `_data` if necessary."""
        length = _READ_BYTES
        while True:
            frame = decode_frame(self._data, self._at - self._data_at, self.segment.salt)
            if frame is not None:
                return frame
            if self._data_at == self._at and len(self._data) >= self.segment.end - self._at:
                raise damaged(self.segment.path, f"the record at byte {self._at} is corrupt")
            length = min(length, self.segment.end - self._at)
            self._data = memoryview(self.segment.read(self._at, length))
            self._data_at = self._at
            length *= 4

    def _needed(self, frame: Frame, locations: Locations) -> Iterator[Item]:
        at = frame.content_at
        for kind, group, length, crc in frame.items:
            content = self._data[at : at + length]
            location = Location(self.segment.number, self._data_at + at, length, crc)
            at += length
            if kind == frames.SNAPSHOT:
                here = locations.groups.get(group)
                if here is not None and here.snapshot is not None and here.snapshot.location == location:
                    yield frames.SNAPSHOT, group, self._checked(content, location)
            elif kind in (frames.ENTRIES, frames.COPIED):
                first, _, count, _ = frames.ENTRIES_HEAD.unpack_from(content)
                needed = locations.needed(group, first, location)
                if needed == count:
                    yield frames.COPIED, group, self._checked(content, location)
                elif needed > 0:
                    entries = frames.decode_entries(self._checked(content, location), self.segment.path)[:needed]
                    yield from ((frames.COPIED, group, item) for item in frames.encode_entries(entries, first))

    def _checked(self, content: memoryview, location: Location) -> bytes:
        if crc32(content) != location.crc:
            raise damaged(self.segment.path, f"the record at byte {location.at} is corrupt")
        return bytes(content)
