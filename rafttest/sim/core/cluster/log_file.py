"""A simulated log file: its byte format, and how it is read after a crash.

    length (4 bytes) | CRC-32 (4) | bytes of the file that were synced when this was written (8) | the record

The checksum also covers the record's offset and the file's `salt`. Every start chooses a new salt, so stale bytes from
an earlier file are never read as a record. Bytes after the last complete record are a torn write, and are discarded.
But damage before an offset that a later record reports as synced cannot come from a crash. Then the node refuses to
start.
"""

from __future__ import annotations

from struct import Struct
from typing import Final
from zlib import crc32

from rafttest.sim.core.cluster.frame import DamagedError

_HEADER: Final = Struct(">IIQ")
HEADER_BYTES: Final = _HEADER.size


def add(image: bytearray, salt: int, record: bytes, synced: int) -> None:
    """Append `record` to `image`, whose first `synced` bytes are durable."""
    image += _HEADER.pack(len(record), _checksum(salt, len(image), synced, record), synced) + record


def read(image: bytes, salt: int) -> tuple[list[bytes], int]:
    """Return the intact records, and the size in bytes of the torn tail. Raise DamagedError for other damage."""
    records: list[bytes] = []
    place = 0
    while (found := _at(image, salt, place)) is not None:
        records.append(found[0])
        place += HEADER_BYTES + len(found[0])
    for later in range(place + 1, len(image) - HEADER_BYTES + 1):
        found = _at(image, salt, later)
        if found is not None and found[1] > place:
            raise DamagedError(f"byte {place} was synced before the record at {later} was written, and is damaged")
    return records, len(image) - place


def _at(image: bytes, salt: int, place: int) -> tuple[bytes, int] | None:
    """Return the record at offset `place` and the synced size stored with it, or None if no intact one is there."""
    start = place + HEADER_BYTES
    if start > len(image):
        return None
    length, checksum, synced = _HEADER.unpack_from(image, place)
    if length > len(image) - start:
        return None
    record = image[start : start + length]
    return (record, synced) if _checksum(salt, place, synced, record) == checksum else None


def _checksum(salt: int, place: int, synced: int, record: bytes) -> int:
    return crc32(record, crc32(b"%d %d %d %d" % (salt, place, synced, len(record))))
