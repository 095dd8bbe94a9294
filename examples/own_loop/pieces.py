"""Encodes a snapshot in pieces. One call of the encoder would hold the GIL, and so stop the node, until it ends."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

from msgspec import msgpack

_PIECE_BYTES: Final = 256 << 10
_ARRAY_32: Final = b"\xdd"
_MAP_32: Final = b"\xdf"


def encode_in_pieces(value: object) -> Iterator[bytes]:
    """Yield `value` as MessagePack. A tuple is divided into its parts, and a list or a dict into runs of items."""
    if isinstance(value, tuple):
        yield _ARRAY_32 + len(value).to_bytes(4)
        for part in value:
            yield from encode_in_pieces(part)
    elif isinstance(value, list):
        yield _ARRAY_32 + len(value).to_bytes(4)
        yield from _encode_items(value)
    elif isinstance(value, dict):
        yield _MAP_32 + len(value).to_bytes(4)
        yield from _encode_items(chain.from_iterable(value.items()))
    else:
        yield msgpack.encode(value)


def _encode_items(items: Iterable[object]) -> Iterator[bytes]:
    """Yield the items in pieces of about `_PIECE_BYTES`. A piece for each item would be six times slower."""
    encode_into = msgpack.Encoder().encode_into
    buffer = bytearray()
    for item in items:
        encode_into(item, buffer, -1)  # The offset -1 appends.
        if len(buffer) >= _PIECE_BYTES:
            yield bytes(buffer)
            buffer.clear()
    yield bytes(buffer)
