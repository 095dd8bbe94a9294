"""The binary format of a segment: a header, and one frame for each commit.

    header    magic, format, number, salt, checksum
    frame     checksum, salt, sequence, behind, count, previous    `previous`: the checksum of the frame before
              kind, group, length, checksum                        `count` times: a table of the items
              the contents of the items, one after the other

A frame is valid only if it has its segment's salt and the previous frame's checksum (the header's, for the first
frame). So a stale frame in a reused file is never taken for a new one. When a frame was written, all frames up to
`sequence - behind` were durable. An intact frame after a damaged one thus shows whether acknowledged data was lost.

The item table has its own checksum, so that one group's entries can be read without those of others. The entries of an
item share one term, and take at most ITEM_BYTES unless a single entry is longer.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from pyraft.disk.directory import damaged
from pyraft.util.checksum import crc32
from raftpb import Entry, EntryType
from raftpb.errors import with_cause

FORMAT: Final = 1
ITEM_BYTES: int = 256 << 10

IDENTITY: Final = 1
NODES: Final = 2
GROUP: Final = 3
NUMBERS: Final = 4
"""The item kind for a group's hard state and index bounds. Entries outside the bounds are deleted."""
ENTRIES: Final = 5
"""The item kind for new entries, which replace the log from their first index on and carry the commit index."""
SNAPSHOT: Final = 6
COPIED: Final = 7
"""The item kind for existing entries that were rewritten so that an old segment can be freed."""
NEXT: Final = 8
"""The item kind that points to the next segment, by its number and salt."""

HELD: Final = 9
"""The item kind, in a segment's first frame, that lists the segments with live data. These are kept until the next
segment begins.
"""

_HEADER: Final = struct.Struct(">8sIQQI")
_MAGIC: Final = b"pyraftlg"
CRC_BYTES: Final = 4
FRAME: Final = struct.Struct(">QQIII")
ITEM: Final = struct.Struct(">BQII")
ENTRIES_HEAD: Final = struct.Struct(">QQIi")
"""The header of an item of entries: first index, term, count, and the commit index minus the first index."""
_ENTRY: Final = struct.Struct(">BI")
_NEXT: Final = struct.Struct(">QQ")

HEADER_BYTES: Final = _HEADER.size

Item = tuple[int, int, bytes]
"""One record in a frame: its kind, group and content."""


class Header(NamedTuple):
    """A segment's header. `crc` is the start of its frames' checksum chain."""

    number: int
    salt: int
    crc: int


class Frame(NamedTuple):
    """A decoded frame whose header and item table are verified, but whose item contents are not."""

    sequence: int
    durable: int
    """Every frame up to this sequence was durable when this one was written."""
    previous: int
    crc: int
    items: list[tuple[int, int, int, int]]
    """The kind, group, length and checksum of each item."""
    content_at: int
    end: int


def encode_header(number: int, salt: int) -> bytes:
    """Return the header of a segment."""
    text = _HEADER.pack(_MAGIC, FORMAT, number, salt, 0)[:-4]
    return text + crc32(text).to_bytes(4)


def decode_header(data: bytes | memoryview) -> Header | None:
    """Parse a segment's header; return None if it is invalid. Raises ValueError for another format version."""
    if len(data) < HEADER_BYTES:
        return None
    magic, format, number, salt, crc = _HEADER.unpack_from(data)
    if magic != _MAGIC or crc32(data[: HEADER_BYTES - 4]) != crc:
        return None
    if format != FORMAT:
        raise ValueError(f"format {format}; this version reads {FORMAT}")
    return Header(number, salt, crc)


def encode_frame(salt: int, sequence: int, durable: int, previous: int, items: Sequence[Item]) -> bytes:
    """Serialize a frame. `checksum_of` extracts its checksum from the result."""
    head = FRAME.pack(salt, sequence, sequence - durable, len(items), previous)
    table = [ITEM.pack(kind, group, len(data), crc32(data)) for kind, group, data in items]
    guarded = b"".join([head, *table])
    return b"".join([crc32(guarded).to_bytes(4), guarded, *[data for _, _, data in items]])


def checksum_of(frame: bytes) -> int:
    """Return an encoded frame's checksum, which the next frame stores as `previous`."""
    return int.from_bytes(frame[:CRC_BYTES])


def decode_frame(data: memoryview, at: int, salt: int) -> Frame | None:
    """Parse the frame at offset `at`; return None if it is invalid or incomplete. Item contents are not verified."""
    head_at = at + CRC_BYTES
    table_at = head_at + FRAME.size
    if table_at > len(data):
        return None
    found, sequence, behind, count, previous = FRAME.unpack_from(data, head_at)
    content_at = table_at + count * ITEM.size
    if found != salt or content_at > len(data) or behind > sequence:
        return None
    crc = crc32(data[head_at:content_at])
    if crc != int.from_bytes(data[at:head_at]):
        return None
    items = list(ITEM.iter_unpack(data[table_at:content_at]))
    end = content_at
    for item in items:
        end += item[2]
    return Frame(sequence, sequence - behind, previous, crc, items, content_at, end) if end <= len(data) else None


# -- items


def encode_entries(entries: Sequence[Entry], commit: int) -> Iterator[bytes]:
    """Encode consecutive `entries`, split by term and size, and yield the content of each resulting item."""
    begin, size = 0, 0
    parts: list[bytes] = []
    for position, entry in enumerate(entries):
        data = entry.data
        if parts and (entry.term != entries[begin].term or size + len(data) > ITEM_BYTES):
            yield _item(entries[begin], parts, commit)
            begin, size, parts = position, 0, []
        parts += (_ENTRY.pack(entry.type, len(data)), data)
        size += len(data)
    yield _item(entries[begin], parts, commit)


def _item(first: Entry, parts: list[bytes], commit: int) -> bytes:
    # The cap applies only if a later snapshot in the batch raised the commit index; NUMBERS then has the true value.
    ahead = min(commit - first.index, 2**31 - 1)
    return b"".join([ENTRIES_HEAD.pack(first.index, first.term, len(parts) // 2, ahead), *parts])


def decode_entries(data: bytes | memoryview, path: Path) -> list[Entry]:
    """Parse an item's entries. Raises DataDirectoryError, naming the segment `path`, if the item is malformed."""
    entries = []
    try:
        first, term, count, _ = ENTRIES_HEAD.unpack_from(data)
        at = ENTRIES_HEAD.size
        for index in range(first, first + count):
            type, length = _ENTRY.unpack_from(data, at)
            at += _ENTRY.size
            entries.append(Entry(EntryType(type), term, index, bytes(data[at : at + length])))
            at += length
    except (struct.error, ValueError, OverflowError) as error:
        raise with_cause(damaged(path, f"a record of it cannot be read: {error}"), error) from error
    if at != len(data):
        raise damaged(path, f"a record of it has {len(data)} bytes, but its entries have {at}")
    return entries


def encode_held(numbers: Sequence[int]) -> bytes:
    """Encode a HELD item: the numbers of the segments with live data."""
    return struct.pack(f">{len(numbers)}Q", *numbers)


def decode_held(data: bytes | memoryview) -> tuple[int, ...]:
    """Reverse `encode_held`."""
    return struct.unpack(f">{len(data) // 8}Q", data)


def encode_next(number: int, salt: int) -> bytes:
    """Encode a NEXT item: the number and salt of the next segment."""
    return _NEXT.pack(number, salt)


def decode_next(data: bytes | memoryview) -> tuple[int, int]:
    """Reverse `encode_next`."""
    number, salt = _NEXT.unpack(data)
    return number, salt
