"""The envelope of all frames, and their kinds. docs/contributing/wire.md describes them for other implementations.

    length u32 | crc32 u32 | kind u8 | body

`length` and the checksum both cover kind and body. Numbers are big-endian. The length of incoming data is checked
before the data is stored. Invalid input raises FrameError.
"""

from __future__ import annotations

from enum import IntEnum
from struct import Struct
from typing import Final

from pyraft.util.checksum import crc32

HELLO_BYTES: Final = 4096
"""Maximum size of the first frame. It bounds the memory that an unidentified peer can use."""

TEXT_BYTES: Final = 1000
"""Maximum size of a refusal's text. Longer texts are truncated."""

_HEADER: Final = Struct("!IIB")

_LENGTH_AND_SUM: Final = 8


class FrameError(Exception):
    """The received bytes are not a valid frame, or not the expected frame."""


class Kind(IntEnum):
    """Frame kinds. A receiver counts and skips unknown kinds.

    Kinds 12 to 18 are for snapshots (`pyraft.host.net.snapshot_frames`), and kinds from 32 on are for clients
    (`pyraft.host.net.client_frames`).
    """

    HELLO = 1
    WELCOME = 2
    REFUSED = 3
    NODES = 4
    MESSAGES = 5
    PING = 6
    PONG = 7
    NOTE = 8
    GROUP_REFUSED = 9
    TAKEN = 12
    NOT_TAKEN = 13
    OFFER = 14
    WANT = 15
    PIECE = 16
    ARRIVED = 17
    ASK = 18


_SEEDS: Final = tuple(crc32(bytes((kind,))) for kind in range(256))


def encode_frame(kind: int, body: bytes = b"") -> bytes:
    """Return a complete frame. `kind` is a Kind or a ClientKind."""
    return _HEADER.pack(1 + len(body), crc32(body, _SEEDS[kind]), kind) + body


def split_frame(buffer: bytearray, longest: int) -> tuple[int, bytes, int] | None:
    """Return the kind, body and end offset of the first frame in `buffer`, or None if the frame is incomplete.

    Raises FrameError if its `length` field exceeds `longest` or the frame is corrupt. The rest of the stream cannot be
    trusted after that.
    """
    if len(buffer) < _HEADER.size:
        return None
    length, checksum, kind = _HEADER.unpack_from(buffer)
    if not 1 <= length <= longest:
        raise FrameError(f"expected a frame of 1 to {longest} bytes, got {length}")
    end = _LENGTH_AND_SUM + length
    if len(buffer) < end:
        return None
    with memoryview(buffer) as view:
        body = bytes(view[_HEADER.size : end])
    if crc32(body, _SEEDS[kind]) != checksum:
        raise FrameError(f"expected the checksum of a frame of {length} bytes, got another: it was damaged on its way")
    return kind, body, end
