"""Encoding of the frames of a snapshot transfer. docs/contributing/wire.md describes their order."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from struct import Struct
from typing import Final, NamedTuple

from pyraft.disk.identity import MAX_ID
from pyraft.host.net.frames import cut_text, readable_text
from pyraft.net.framing import FrameError, Kind, encode_frame

PIECE_BYTES: Final = 256 * 1024
"""Maximum number of block bytes in one PIECE frame."""

_OFFER: Final = Struct("!QII")
_RANGE: Final = Struct("!II")
_NUMBER: Final = Struct("!I")
_ASK: Final = Struct("!QIQ")


class Offer(NamedTuple):
    """An offer to send a snapshot, with the MsgSnap as raftpb bytes and the encoded manifest."""

    group: int
    founding: int
    message: bytes
    manifest: bytes


@dataclass(frozen=True, slots=True)
class Ask:
    """A request for a snapshot at `index` or later, from a node that has lost its state of a group."""

    group: int
    founding: int
    index: int


def encode_offer(offer: Offer) -> bytes:
    """Return an OFFER frame."""
    head = _OFFER.pack(offer.group, offer.founding, len(offer.message))
    return encode_frame(Kind.OFFER, head + offer.message + offer.manifest)


def decode_offer(body: bytes) -> Offer:
    """Read the body of an OFFER."""
    if len(body) < _OFFER.size:
        raise FrameError(f"expected an offer of a snapshot, got {len(body)} bytes")
    group, founding, length = _OFFER.unpack_from(body)
    middle = _OFFER.size + length
    if group > MAX_ID or middle > len(body):
        raise FrameError(f"expected a group below 2^63 and a message of {length} bytes, got group {group}")
    return Offer(group, founding, body[_OFFER.size : middle], body[middle:])


def encode_want(blocks: Iterable[int]) -> bytes:
    """Return a WANT frame for `blocks`, which must be sorted."""
    ranges: list[list[int]] = []
    for number in blocks:
        if ranges and sum(ranges[-1]) == number:
            ranges[-1][1] += 1
        else:
            ranges.append([number, 1])
    return encode_frame(Kind.WANT, b"".join(_RANGE.pack(*one) for one in ranges))


def decode_want(body: bytes, count: int) -> list[range]:
    """Decode a WANT body into sorted ranges of block numbers. `count` is the snapshot's number of blocks."""
    if len(body) % _RANGE.size:
        raise FrameError(f"expected ranges of {_RANGE.size} bytes each, got {len(body)}")
    wanted = []
    least = 0
    for start, length in _RANGE.iter_unpack(body):
        if start < least or not length or start + length > count:
            raise FrameError(f"expected blocks from {least} to {count - 1}, got {length} from {start} on")
        least = start + length
        wanted.append(range(start, least))
    return wanted


def encode_piece(block: int, offset: int, data: bytes) -> bytes:
    """Return a PIECE frame with the bytes of `block` that start at `offset`."""
    return encode_frame(Kind.PIECE, _RANGE.pack(block, offset) + data)


def decode_piece(body: bytes) -> tuple[int, int, bytes]:
    """Read the body of a PIECE: block, offset, and the bytes."""
    if not _RANGE.size < len(body) <= _RANGE.size + PIECE_BYTES:
        raise FrameError(f"expected a piece of at most {PIECE_BYTES} bytes, got a frame of {len(body)}")
    block, offset = _RANGE.unpack_from(body)
    return block, offset, body[_RANGE.size :]


def encode_arrived(block: int) -> bytes:
    """Return an ARRIVED frame: `block` matches the manifest and was written, though perhaps not yet fsynced."""
    return encode_frame(Kind.ARRIVED, _NUMBER.pack(block))


def decode_arrived(body: bytes) -> int:
    """Read the body of an ARRIVED."""
    if len(body) != _NUMBER.size:
        raise FrameError(f"expected the number of a block, got {len(body)} bytes")
    return int(_NUMBER.unpack(body)[0])


def encode_not_taken(reason: str) -> bytes:
    """Return a NOT_TAKEN frame, which tells the sender to stop. `reason` is for people."""
    return encode_frame(Kind.NOT_TAKEN, cut_text(reason))


def decode_not_taken(body: bytes) -> str:
    """Decode a NOT_TAKEN body into the reason, escaped for logging."""
    return readable_text(body)


def encode_ask(ask: Ask) -> bytes:
    """Return an ASK frame."""
    return encode_frame(Kind.ASK, _ASK.pack(ask.group, ask.founding, ask.index))


def decode_ask(body: bytes) -> Ask:
    """Read the body of an ASK."""
    if len(body) != _ASK.size:
        raise FrameError(f"expected a group, its founding and an index, got {len(body)} bytes")
    ask = Ask(*_ASK.unpack(body))
    if ask.group > MAX_ID or ask.index > MAX_ID:
        raise FrameError(f"expected a group and an index below 2^63, got {ask.group} and {ask.index}")
    return ask
