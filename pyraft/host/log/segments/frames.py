"""The bytes of a segment: a header, and one frame for each commit.

    header    magic, format, number, salt, checksum
    frame     checksum, salt, sequence, behind, count, previous    `previous`: the checksum of the frame before
              kind, group, length, checksum                        `count` times: a table of the items
              the contents of the items, one after the other

A frame counts only with the salt of its segment and after the frame whose checksum it names; the first names that of
the header. So an old frame of a file that is used again is never taken for a new one. A frame says by itself up to
which sequence everything was durable when it was written, `behind` its own: whoever finds one behind a damaged one
learns whether something was lost that had been acknowledged.

The table has a checksum of its own, so that the entries of one group are read back without those of others. An item of
entries has one term, and at most ITEM_BYTES unless a single entry is longer.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from pyraft.host.base.checksum import crc32
from pyraft.host.log.directory import damaged
from raftpb import Entry, EntryType
from raftpb.errors import with_cause

FORMAT: Final = 1
ITEM_BYTES: int = 256 << 10

IDENTITY: Final = 1
NODES: Final = 2
GROUP: Final = 3
NUMBERS: Final = 4
"""The numbers of a group's log; what lies outside of them is not there any more."""
ENTRIES: Final = 5
"""They replace whatever was at or above the first, and say how far the log is committed."""
SNAPSHOT: Final = 6
COPIED: Final = 7
"""Entries that were there already, written once more so that an old segment can go."""
NEXT: Final = 8
"""The log goes on in another segment: its number and its salt."""

HELD: Final = 9
"""The segments of which something is needed when another begins: in its head. They stay until the next one begins."""

_HEADER: Final = struct.Struct(">8sIQQI")
_MAGIC: Final = b"pyraftlg"
CRC_BYTES: Final = 4
FRAME: Final = struct.Struct(">QQIII")
ITEM: Final = struct.Struct(">BQII")
ENTRIES_HEAD: Final = struct.Struct(">QQIi")
"""Index of the first entry, term of all, count; by how much the commit index is higher than that of the first."""
_ENTRY: Final = struct.Struct(">BI")
_NEXT: Final = struct.Struct(">QQ")

HEADER_BYTES: Final = _HEADER.size

Item = tuple[int, int, bytes]
"""Kind, group, content."""


class Header(NamedTuple):
    """Which segment it is. `crc` begins the chain of its frames."""

    number: int
    salt: int
    crc: int


class Frame(NamedTuple):
    """A frame that is whole, but for the contents of its items."""

    sequence: int
    durable: int
    """Every frame up to this sequence was durable when this one was written."""
    previous: int
    crc: int
    items: list[tuple[int, int, int, int]]
    """Kind, group, length, checksum."""
    content_at: int
    end: int


def encode_header(number: int, salt: int) -> bytes:
    """Return the header of a segment."""
    text = _HEADER.pack(_MAGIC, FORMAT, number, salt, 0)[:-4]
    return text + crc32(text).to_bytes(4)


def decode_header(data: bytes | memoryview) -> Header | None:
    """Return what the header says; None if it is none. Raises ValueError for another format."""
    if len(data) < HEADER_BYTES:
        return None
    magic, format, number, salt, crc = _HEADER.unpack_from(data)
    if magic != _MAGIC or crc32(data[: HEADER_BYTES - 4]) != crc:
        return None
    if format != FORMAT:
        raise ValueError(f"format {format}; this version reads {FORMAT}")
    return Header(number, salt, crc)


def encode_frame(salt: int, sequence: int, durable: int, previous: int, items: Sequence[Item]) -> bytes:
    """Return the bytes of a frame. Its checksum is `checksum_of` them."""
    head = FRAME.pack(salt, sequence, sequence - durable, len(items), previous)
    table = [ITEM.pack(kind, group, len(data), crc32(data)) for kind, group, data in items]
    guarded = b"".join([head, *table])
    return b"".join([crc32(guarded).to_bytes(4), guarded, *[data for _, _, data in items]])


def checksum_of(frame: bytes) -> int:
    """Return the checksum that the next frame has to name."""
    return int.from_bytes(frame[:CRC_BYTES])


def decode_frame(data: memoryview, at: int, salt: int) -> Frame | None:
    """Return the frame at `at`; None if there is none that is whole. The contents of the items are not looked at."""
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
    """Yield the contents of the items that hold `entries`, which follow each other."""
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
    # Only a later snapshot of the same batch puts the commit index further ahead, and then NUMBERS has the true one.
    ahead = min(commit - first.index, 2**31 - 1)
    return b"".join([ENTRIES_HEAD.pack(first.index, first.term, len(parts) // 2, ahead), *parts])


def decode_entries(data: bytes | memoryview, path: Path) -> list[Entry]:
    """Return the entries of an item of the segment at `path`. Raises DataDirectoryError if it has none such."""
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
    """Return which segments are needed."""
    return struct.pack(f">{len(numbers)}Q", *numbers)


def decode_held(data: bytes | memoryview) -> tuple[int, ...]:
    """Reverse `encode_held`."""
    return struct.unpack(f">{len(data) // 8}Q", data)


def encode_next(number: int, salt: int) -> bytes:
    """Return where the log goes on."""
    return _NEXT.pack(number, salt)


def decode_next(data: bytes | memoryview) -> tuple[int, int]:
    """Reverse `encode_next`."""
    number, salt = _NEXT.unpack(data)
    return number, salt
