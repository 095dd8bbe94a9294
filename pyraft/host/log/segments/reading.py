"""Reading of segments at a start: everything that was acknowledged is there, or they are refused.

    [head, frame, frame, NEXT]  [head, frame, ..., NEXT]  [head, frame, frame, torn]

The torn end is cut, unless a frame behind it, or the mark of the directory, shows that it was durable once.

The head of a segment, its first frame, has all that is not entries or snapshots. So any segment may be gone of which no
entry and no snapshot is needed. The last head names those that were needed: if one of them is gone, it was lost, though
older entries may seem to fill the gap. A last file that the segment before does not name in
NEXT was being prepared: nothing was written to it yet, and it counts as if it were not there.

Source: the torn tail of etcd's WAL (wal/repair.go), which is cut without the question whether anything follows.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

from pyraft.host.base.checksum import crc32
from pyraft.host.identity import Identity
from pyraft.host.log import records
from pyraft.host.log.directory import DataDirectoryError, damaged
from pyraft.host.log.interface import GroupRecord
from pyraft.host.log.segments import frames
from pyraft.host.log.segments.files import Segment, numbers_in, open_file, path_of, read
from pyraft.host.log.segments.frames import Frame, decode_frame
from pyraft.host.log.segments.locations import Location, Locations
from pyraft.host.log.transaction import Contents, LogSummary
from raftpb import DecodeError

_NOBODY: Final = Identity(cluster="", cluster_id="", node=1, directory=1, incarnation=0)


class Part(NamedTuple):
    """Frames of one segment, the last of which has the sequence `last`."""

    last: int
    segment: Segment
    begin: int
    end: int


@dataclass(slots=True)
class FoundInSegments:
    """All that the segments hold."""

    segments: list[Segment]
    contents: Contents = field(default_factory=lambda: Contents(_NOBODY))
    locations: Locations = field(default_factory=Locations)
    sequence: int = 0
    """Of the last frame."""
    durable: int = 0
    """Every frame up to this sequence is durable; those after it may be in the system's memory alone."""
    crc: int = 0
    """The checksum of the last frame."""
    held: tuple[int, ...] = ()
    """The segments that the last head names: all of them are there."""
    doubtful: list[Part] = field(default_factory=list)
    """The frames after `durable`."""

    def close(self) -> None:
        """Close all files."""
        while self.segments:
            self.segments.pop().close()


def read_segments(directory: Path, mark: int) -> FoundInSegments | None:
    """Read and check all segments; None if nothing was ever written.

    `mark`: the number of the last transaction that must be there. Raises OSError, and DataDirectoryError for whatever
    was not written so.
    """
    reader = _Reader(directory, FoundInSegments([]))
    try:
        for number in numbers_in(directory) if directory.is_dir() else []:
            reader.read(number)
        found = reader.end(mark)
    except BaseException:
        reader.found.close()
        raise
    return found


class _Reader:
    """Reads one segment after the other."""

    def __init__(self, directory: Path, found: FoundInSegments) -> None:
        self.found = found
        self._directory = directory
        self._next: tuple[int, int] | None = None
        """The number and the salt of the segment that follows, if the last one says so."""
        self._groups: dict[int, GroupRecord] = {}
        self._logs: dict[int, LogSummary] = {}

    def read(self, number: int) -> None:
        """Read segment `number`."""
        path = path_of(self._directory, number)
        fd = open_file(path)
        segment = Segment(number, 0, path, fd, 0, frames.HEADER_BYTES)
        self.found.segments.append(segment)
        data = read(fd, 0, path.stat().st_size)
        segment.size = len(data)
        try:
            header = frames.decode_header(data)
        except ValueError as error:
            raise DataDirectoryError(path, f"has {error}", "Use the version that wrote it, or newer") from None
        if header is not None:
            segment.salt = header.salt
        before = self.found.segments[-2] if len(self.found.segments) > 1 else None
        follows = before is not None and before.number == number - 1
        if (before is not None and self._next is None) or (before is None and header is None):
            self._discard(segment, data)
            return
        if header is None or header.number != number or (follows and self._next != (number, header.salt)):
            raise damaged(path, "its header is not what was written")
        self._next = None
        self.found.crc = header.crc
        try:
            self._replay(segment, data, self.found.sequence + 1 if follows else 0)
        except (DecodeError, ValueError, struct.error) as error:
            raise damaged(path, f"a record of it cannot be read: {error}") from error
        if self._next is None:
            self._check_rest(segment, data, segment.end, self.found.sequence + 1)

    def _discard(self, segment: Segment, data: bytes) -> None:
        """Do without a segment that was being prepared."""
        if segment.number != numbers_in(self._directory)[-1]:
            raise damaged(segment.path, "others follow it, but its beginning, or the end of the one before, is gone")
        self._check_rest(segment, data, frames.HEADER_BYTES, self.found.sequence + 1)
        self.found.segments.pop().close()

    def _replay(self, segment: Segment, data: bytes, sequence: int) -> None:
        """Take the frames, up to the first that is none. `sequence`: that of the first, if it is known."""
        found, view, at = self.found, memoryview(data), frames.HEADER_BYTES
        salt = segment.salt
        while self._next is None:
            frame = decode_frame(view, at, salt)
            if frame is None or frame.previous != found.crc or frame.sequence != (sequence or frame.sequence):
                break
            begin = frame.content_at
            contents = []
            for _, _, length, crc in frame.items:
                content = view[begin : begin + length]
                if crc32(content) != crc:
                    break
                contents.append(content)
                begin += length
            if len(contents) < len(frame.items):
                break
            begin = frame.content_at
            for (kind, group, length, crc), content in zip(frame.items, contents, strict=True):
                self._take(kind, group, content, Location(segment.number, begin, length, crc))
                begin += length
            self._note(frame, segment, at)
            sequence = frame.sequence + 1
            at = segment.end = frame.end

    def _note(self, frame: Frame, segment: Segment, at: int) -> None:
        found = self.found
        found.sequence, found.crc = frame.sequence, frame.crc
        if frame.durable > found.durable:
            found.durable = frame.durable
            found.doubtful = [part for part in found.doubtful if part.last > frame.durable]
        if found.doubtful and found.doubtful[-1].segment is segment:
            at = found.doubtful.pop().begin
        found.doubtful.append(Part(frame.sequence, segment, at, frame.end))

    def _check_rest(self, segment: Segment, data: bytes, begin: int, sequence: int) -> None:
        """Raise DataDirectoryError if a frame behind `begin` knows that number `sequence`, which is not there, was
        durable.
        """
        salt = segment.salt.to_bytes(8)
        view = memoryview(data)
        at = data.find(salt, begin + 1 + frames.CRC_BYTES)
        while at >= 0:
            later = decode_frame(view, at - frames.CRC_BYTES, segment.salt)
            if later is not None and later.durable >= sequence:
                raise damaged(
                    segment.path, f"record {sequence}, at byte {begin}, is not what was written, and others follow it"
                )
            at = data.find(salt, at + 1)

    def _take(self, kind: int, group: int, content: memoryview, location: Location) -> None:
        """Take an item: its place, and what it says of the node and its groups."""
        self.found.locations.take(kind, group, content, location)
        if kind == frames.ENTRIES:
            first, _, count, ahead = frames.ENTRIES_HEAD.unpack_from(content)
            log = self._logs.get(group)
            if log is not None:  # the numbers of a new one follow
                log.last, log.commit = first + count - 1, first + ahead
        elif kind == frames.NUMBERS:
            self._logs[group] = records.decode_numbers(group, content)
        elif kind == frames.GROUP:
            record = self._groups[group] = records.decode_group(group, bytes(content))
            if record.is_destroyed:
                self._logs.pop(group, None)
        elif kind == frames.IDENTITY:
            self.found.contents.identity = records.decode_identity(bytes(content))
        elif kind == frames.NODES:
            self.found.contents.nodes = str(content, "utf-8")
        elif kind == frames.HELD:
            self.found.held = frames.decode_held(content)
        elif kind == frames.NEXT:
            self._next = frames.decode_next(content)

    # -- the end

    def end(self, mark: int) -> FoundInSegments | None:
        """Check that everything fits together."""
        found = self.found
        if self._next is not None:
            raise damaged(path_of(self._directory, self._next[0]), "it is missing, though the log goes on there")
        if lost := set(found.held) - {segment.number for segment in found.segments}:
            raise damaged(path_of(self._directory, min(lost)), "it is missing, though something in it is needed")
        if found.sequence < mark:
            raise damaged(
                self._directory,
                f"it ends with record {found.sequence}, but {mark} were acknowledged: it was cut short, changed, or "
                "replaced by an older copy",
            )
        if found.sequence == 0:
            found.close()
            return None
        found.contents.groups, found.contents.logs = self._groups, self._logs
        if {group for group, record in self._groups.items() if not record.is_destroyed} != self._logs.keys():
            raise damaged(self._directory, "it has the logs of other groups than those that were recorded")
        for log in self._logs.values():
            self._check_log(log)
        return found

    def _check_log(self, log: LogSummary) -> None:
        here = self.found.locations.of(log.group)
        if not log.offset <= log.snapshot <= log.commit <= log.last:
            raise damaged(self._directory, f"the log of group {log.group} contradicts itself: {log}")
        if missing := here.gap(log.offset, log.last):
            raise damaged(self._directory, f"entry {missing} of group {log.group} is missing")
        metadata = here.snapshot.metadata if here.snapshot is not None else None
        term = log.offset_term if log.snapshot == log.offset else here.term_at(log.snapshot)
        if log.snapshot and (metadata is None or (metadata.index, metadata.term) != (log.snapshot, term)):
            raise damaged(
                self._directory, f"the snapshot of group {log.group} is missing, or does not belong to its log"
            )
