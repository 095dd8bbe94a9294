"""The recording file format, what survives a crash, and the cost of recording.

A recording is a directory of segments, `node-ID-NUMBER.rec`. Each segment can be replayed alone, so the oldest ones can
be deleted and the recording can continue indefinitely. Segment numbers keep increasing across a node's restarts. A
process run (`life`) is identified by the number of its first segment.

    segment   "RAFTREC", a 1-byte version, then records; the first record is the Header
    record    length, payload, checksum     payload: a 1-byte RecordKind, then the fields of that kind
    checksum  CRC-32 of length and payload, 4 bytes, little-endian. It is seeded with the previous record's checksum
              (at first, that of the file's first 8 bytes), so lost, duplicated or reordered records are detected
    numbers   protobuf varints below 2^63, zigzag-encoded if they may be negative; bytes and text are length-prefixed

    Header    node ID, process run, segment number, number of the first input, writer; the Config and the CoreState
              (`RawNode.export_state`) as name-value pairs, so that another version can report missing fields
    Mark      starts each write after the Header: 8 fixed bytes to resynchronize on, the next input's number, a time
    an input  the arguments; the calls that the core made to Storage, random and a logger that raised, each with its
              result; the output: an abbreviated Ready, a value, or the error that was raised (`output`)
    Note      text from the application, or a call that was rejected for invalid arguments and changed nothing
    End       why the segment ends: the recording continues in the next one, it was closed, or the node failed

**What is not recorded.** Entries in a Ready are recorded as their position and a checksum, because the core creates
them from its inputs. Snapshots of more than 4 KiB are replaced by their length and checksum, because the core does not
read them. So a leader's proposal is written once, and so is a follower's append. If a storage thread's response is the
same object as in a Ready, only its number is written. The constructor's Storage calls are not recorded, because they
precede the first state. A call that never returns is not recorded either.

**What survives a crash.** Records are buffered in memory. One write() passes them to the operating system before
`ready()` returns, when there are more than 64 KiB, and after 16 ticks without a Ready. There is no fsync. So after
`kill -9` the recording is complete up to the last Ready, and contains the cause of everything that the node has sent.
After a power failure, the reader stops at the first incomplete record and reports this *torn tail*. But if a complete
record follows, the file is corrupt, and reading it raises an error with the path and offset. (If a length is corrupt,
the reader searches for a Mark, or for any record within 64 KiB.)

**What it costs.** For each input: encoding the message once more (for a Ready: its messages and entries), one CRC-32
(0.5 ms per MiB), and two small bytes objects. For each Ready: one write into the page cache. For each segment: one
exported state. There is no compression and no thread. Each Storage call by the core costs one more Python call, but in
normal operation the core makes none. `python -m benchmarks.wide` measures the cost.

**Untrusted files.** Reading raises only RecordingError, whoever wrote the file, or OSError if it is unreadable. Lengths
are checked against the file size, nothing is evaluated, and no class is looked up by a name from the file. If a state
or an input from the file makes the core raise an error, the error counts as a differing output.
"""

from __future__ import annotations

import zlib
from dataclasses import dataclass
from enum import IntEnum
from pathlib import Path
from typing import Final

from pyraft.user_input import StrPath, as_path

VERSION: Final = 3
FIRST_VERSION: Final = 1
"""The format version of release 0.1, which `first_format` still reads. No release wrote version 2."""
MAGIC: Final = b"RAFTREC" + bytes((VERSION,))
SUFFIX: Final = ".rec"
SYNC: Final = b"\x8e\xd1\x07mark\xb5"

MAX_FILE_BYTES: Final = 1 << 30
"""The maximum size of a segment. A larger file is rejected without being read."""

_NEAR_BYTES: Final = 64 << 10
_SEARCH_BYTES: Final = 32 << 20
"""The most bytes to checksum while searching for an intact record near a damaged one."""


_SMALL: Final = tuple(bytes((n,)) for n in range(128))


def varint(value: int) -> bytes:
    if value < 128:
        return _SMALL[value]
    digits = bytearray()
    while value >= 128:
        digits.append(value & 127 | 128)
        value >>= 7
    digits.append(value)
    return bytes(digits)


class RecordKind(IntEnum):
    """The first byte of a record."""

    HEADER = 1
    MARK = 2
    NOTE = 3
    END = 4
    TICK = 16
    STEP = 17
    STEP_STORAGE = 18
    STEP_STORAGE_BY_NUMBER = 19
    PROPOSE = 20
    PROPOSE_CONF_CHANGE = 21
    APPLY_CONF_CHANGE = 22
    READ_INDEX = 23
    CAMPAIGN = 24
    TRANSFER_LEADER = 25
    FORGET_LEADER = 26
    REPORT_UNREACHABLE = 27
    REPORT_SNAPSHOT = 28
    BOOTSTRAP = 29
    READY = 30
    ADVANCE = 31
    STATUS = 32
    """Recorded only if the core read its Storage to compute the status."""
    END_LEASE = 33

    def is_input(self) -> bool:
        """Return True if this kind records a call to the node, rather than metadata."""
        return self >= RecordKind.TICK


class End(IntEnum):
    """The reason why a segment ends."""

    CONTINUES = 0
    CLOSED = 1
    FAILED = 2


_KINDS: Final = frozenset(RecordKind)


class RecordingError(Exception):
    """A recording cannot be read. The message names the file, the position and the problem."""


class BadValueError(RecordingError):
    """Bytes in a recording do not encode the value that is expected at that position."""


class DamagedRecordingError(RecordingError):
    """`path` is corrupt at byte `offset`, or is not a recording that this version can read."""

    def __init__(self, path: str, offset: int, detail: str) -> None:
        super().__init__(f"{path}: at byte {offset}: {detail}")
        self.path = path
        self.offset = offset
        self.detail = detail

    def __reduce__(self) -> tuple[type, tuple[str, int, str]]:
        return (type(self), (self.path, self.offset, self.detail))


@dataclass(frozen=True, slots=True)
class Record:
    """One record: its file offset, its kind, and its payload without the kind byte."""

    offset: int
    kind: RecordKind
    body: bytes


@dataclass(frozen=True, slots=True)
class Torn:
    """The file offset and size of a partly written tail that the reader discarded."""

    offset: int
    size_bytes: int


@dataclass(frozen=True, slots=True)
class Segment:
    """The content of a file: the Header's body, all records after it, and the torn tail if there is one."""

    path: str
    header: bytes
    records: list[Record]
    torn: Torn | None
    version: int = VERSION


class Chain:
    """Frames payloads as records, chaining each record's checksum to the previous one."""

    def __init__(self) -> None:
        self._checksum = zlib.crc32(MAGIC)

    def record(self, payload: bytes) -> bytes:
        """Return `payload` framed with its length and checksum."""
        length = varint(len(payload))
        self._checksum = zlib.crc32(payload, zlib.crc32(length, self._checksum))
        return b"".join((length, payload, self._checksum.to_bytes(4, "little")))


def is_recording(path: Path) -> bool:
    """Return True if the file's suffix or first bytes mark it as a segment. Raises OSError."""
    if path.suffix == SUFFIX:
        return True
    with path.open("rb") as file:
        return file.read(len(MAGIC) - 1) == MAGIC[:-1]


def read_segment(path: StrPath) -> Segment:
    """Read one file of a recording.

    Args:
        path: The `.rec` file.

    Returns:
        A segment with all complete records. A partly written record at the end is left out.

    Raises:
        DamagedRecordingError: The file is not a recording, has an unsupported format version, or is damaged before its
            end.
        OSError: The file cannot be read.

    Example:
        ```python
        segment = read_segment("recording/node-1-00000001.rec")
        player = Player(segment)
        difference = player.play()
        assert difference is None, difference
        ```
    """
    path = as_path(path)
    if path.stat().st_size > MAX_FILE_BYTES:
        raise DamagedRecordingError(str(path), 0, f"larger than the segment limit of {MAX_FILE_BYTES >> 20} MiB")
    return parse_segment(str(path), path.read_bytes())


def parse_segment(path: str, data: bytes) -> Segment:
    """Parse a segment from `data`, like `read_segment`. `path` only labels the segment and its errors."""
    if data[: len(MAGIC) - 1] != MAGIC[: min(len(data), len(MAGIC) - 1)] or not data:
        raise DamagedRecordingError(path, 0, "this is not a recording")
    version = data[len(MAGIC) - 1] if len(data) >= len(MAGIC) else VERSION
    if version not in (FIRST_VERSION, VERSION):
        raise DamagedRecordingError(
            path, 0, f"format {version}; expected {VERSION}: replay it with the pyraft that wrote it"
        )
    records: list[Record] = []
    torn: Torn | None = None
    pos = len(MAGIC)
    checksum = zlib.crc32(data[:pos])
    while pos < len(data):
        found = _record_at(data, pos, checksum)
        if found is None:
            if _intact_record_after(data, pos):
                raise DamagedRecordingError(path, pos, "this record is damaged, but intact records follow")
            torn = Torn(pos, len(data) - pos)
            break
        record, pos, checksum = found
        records.append(record)
    if not records:
        raise DamagedRecordingError(path, min(pos, len(data)), "it ends before its header does")
    if records[0].kind is not RecordKind.HEADER:
        raise DamagedRecordingError(path, len(MAGIC), "the first record is not a header")
    return Segment(path, records[0].body, records[1:], torn, version)


def _record_at(data: bytes, pos: int, before: int) -> tuple[Record, int, int] | None:
    """Return the record at `pos`, its end offset and its checksum, or None if it is not intact.

    `before` is the checksum of the previous record.
    """
    head = _length_at(data, pos)
    if head is None:
        return None
    start, end = head
    if not end - start > 0 or end + 4 > len(data) or data[start] not in _KINDS:
        return None
    checksum = zlib.crc32(data[pos:end], before)
    if checksum != int.from_bytes(data[end : end + 4], "little"):
        return None
    return Record(pos, RecordKind(data[start]), data[start + 1 : end]), end + 4, checksum


def _length_at(data: bytes, pos: int) -> tuple[int, int] | None:
    """Return the start and end offsets of the payload of a record at `pos`, or None if its length is invalid."""
    length = 0
    for position in range(pos, min(pos + 5, len(data))):
        length |= (data[position] & 127) << 7 * (position - pos)
        if data[position] < 128:
            return position + 1, position + 1 + length
    return None


def _intact_record_after(data: bytes, pos: int) -> bool:
    """Return True if an intact record follows the damaged record at `pos`."""

    def is_whole(at: int) -> bool:
        # The four bytes before a record are the previous checksum, which seeds this record's checksum.
        return at - 4 > pos and _record_at(data, at, int.from_bytes(data[at - 4 : at], "little")) is not None

    damaged = _length_at(data, pos)
    if damaged is not None and is_whole(damaged[1] + 4):
        return True
    at = data.find(SYNC, pos)
    while at >= 0:
        if is_whole(at - 2):
            return True
        at = data.find(SYNC, at + 1)
    budget = _SEARCH_BYTES
    for near in range(pos + 1, min(pos + _NEAR_BYTES, len(data))):
        head = _length_at(data, near)
        if head is None or head[1] + 4 > len(data):
            continue
        budget -= head[1] - near
        if budget < 0:
            break
        if is_whole(near):
            return True
    return False
