"""Frame: a message as bytes with a checksum, as in a real transport. Some seeds use it.

    4 bytes CRC-32 of what follows | the message, as `raftpb.codec` writes it

Invariant: `step` never gets a damaged message. A CRC-32 finds every change of up to three bits in messages of this
size.
"""

from __future__ import annotations

from random import Random
from typing import Final
from zlib import crc32

from raftpb.codec import decode_message, encode_message
from raftpb.message import Message

_CRC_BYTES: Final = 4


class DamagedError(Exception):
    """A checksum shows that the bytes differ from those that were sent or written."""


def encode_frame(m: Message) -> bytes:
    data = encode_message(m)
    return crc32(data).to_bytes(_CRC_BYTES, "big") + data


def decode_frame(frame: bytes) -> Message:
    """Decode a message from the wire. Raises DamagedError."""
    data = frame[_CRC_BYTES:]
    if crc32(data).to_bytes(_CRC_BYTES, "big") != frame[:_CRC_BYTES]:
        raise DamagedError("the checksum of a frame does not fit")
    return decode_message(data)


def flip(data: bytes, random: Random, most: int = 3) -> bytes:
    """Return `data` with between one and `most` distinct random bits flipped."""
    damaged = bytearray(data)
    for bit in random.sample(range(8 * len(data)), min(8 * len(data), random.randrange(1, most + 1))):
        damaged[bit // 8] ^= 1 << bit % 8
    return bytes(damaged)
