"""Reads the segments at startup, and refuses them if any acknowledged data is missing.

    [head, frame, frame, NEXT]  [head, frame, ..., NEXT]  [head, frame, frame, torn]

A torn tail is dropped, unless a later frame or the directory's mark file shows that it had been durable.

A segment's head (its first frame) holds all state except entries and snapshots. So a segment may be missing if it has
no live entry or snapshot. The last head lists the segments that had live data: if one of them is missing, data was
lost, even if older entries seem to fill the gap. A last file that no NEXT frame points to was still being created; it
holds no commits, and is ignored.

Source: the torn tail of etcd's WAL (wal/repair.go), which is truncated without checking whether anything follows.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

from pyraft.disk.directory import DataDirectoryError, damaged
from pyraft.disk.identity import Identity
from pyraft.disk.interface import GroupRecord
from pyraft.disk.transaction import Contents, LogSummary
from pyraft.host.log import records
from pyraft.host.log.segments import frames
from pyraft.host.log.segments.files import Segment, numbers_in, open_file, path_of, read
from pyraft.host.log.segments.frames import Frame, decode_frame
from pyraft.host.log.segments.locations import Location, Locations
from pyraft.util.checksum import crc32
from raftpb import DecodeError

_NOBODY: Final = Identity(cluster="", cluster_id="", node=1, directory=1, incarnation=0)


class Part(NamedTuple):
    """The byte range [begin, end) of some frames in a segment; `last` is the last frame's sequence number."""

    last: int
    segment: Segment
    begin: int
    end: int


@dataclass(slots=True)
class FoundInSegments:
    """The result of reading all segments at startup."""

    segments: list[Segment]
    contents: Contents = field(default_factory=lambda: Contents(_NOBODY))
    locations: Locations = field(default_factory=Locations)
    sequence: int = 0
    """The sequence number of the last frame."""
    durable: int = 0
    """Frames up to this sequence number are durable; later ones may be only in the OS cache."""
    crc: int = 0
    """The checksum of the last frame."""
    held: tuple[int, ...] = ()
    """The numbers of the segments that the last segment's first frame lists as live; all of them exist."""
    doubtful: list[Part] = field(default_factory=list)
    """The byte ranges of the frames after `durable`, which may not be on disk."""

    def close(self) -> None:
        """Close all files."""
        while self.segments:
            self.segments.pop().close()


def read_segments(directory: Path, mark: int) -> FoundInSegments | None:
    """Read and verify all segments; return None if nothing was ever written.

    `mark` is the number of the last transaction known to be durable, which must be present. Raises OSError, or
    DataDirectoryError for damaged data.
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
        """The number and salt of the next segment, from the last segment's NEXT frame; None if it had none."""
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
            raise damaged(path, "its header is corrupt")
        self._next = None
        self.found.crc = header.crc
        try:
            self._replay(segment, data, self.found.sequence + 1 if follows else 0)
        except (DecodeError, ValueError, struct.error) as error:
            raise damaged(path, f"a record of it cannot be read: {error}") from error
        if self._next is None:
            self._check_rest(segment, data, segment.end, self.found.sequence + 1)

    def _discard(self, segment: Segment, data: bytes) -> None:
        """Ignore a last segment whose creation was interrupted."""
        if segment.number != numbers_in(self._directory)[-1]:
            raise damaged(
                segment.path,
                "later segments exist, but the beginning of this segment, or the end of the previous one, is gone",
            )
        self._check_rest(segment, data, frames.HEADER_BYTES, self.found.sequence + 1)
        self.found.segments.pop().close()

    def _replay(self, segment: Segment, data: bytes, sequence: int) -> None:
        """Apply frames up to the first invalid one. `sequence` is the first frame's expected number; 0 if unknown."""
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
        """Raise DataDirectoryError if a frame after offset `begin` shows that the missing frame `sequence` was
        durable.
        """
        salt = segment.salt.to_bytes(8)
        view = memoryview(data)
        at = data.find(salt, begin + 1 + frames.CRC_BYTES)
        while at >= 0:
            later = decode_frame(view, at - frames.CRC_BYTES, segment.salt)
            if later is not None and later.durable >= sequence:
                raise damaged(segment.path, f"record {sequence}, at byte {begin}, is corrupt, and others follow it")
            at = data.find(salt, at + 1)

    def _take(self, kind: int, group: int, content: memoryview, location: Location) -> None:
        """Apply one item to the locations, and to the state of the node and its groups."""
        self.found.locations.take(kind, group, content, location)
        if kind == frames.ENTRIES:
            first, _, count, ahead = frames.ENTRIES_HEAD.unpack_from(content)
            log = self._logs.get(group)
            if log is not None:  # for a new log, a NUMBERS item follows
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

    # -- final checks

    def end(self, mark: int) -> FoundInSegments | None:
        """Check that the segments are complete and consistent; return their contents, or None if they are empty."""
        found = self.found
        if self._next is not None:
            raise damaged(path_of(self._directory, self._next[0]), "it is missing, but the log continues in it")
        if lost := set(found.held) - {segment.number for segment in found.segments}:
            raise damaged(path_of(self._directory, min(lost)), "it is missing, but held data that is needed")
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
            raise damaged(self._directory, "its logs do not match its group records")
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
