"""Encodes a snapshot in pieces. One call of the encoder would hold the GIL, and so stop the node, until it ends."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

from msgspec import msgpack

_PIECE_BYTES: Final = 256 << 10
_MAX_ITEMS: Final = 4096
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
        yield from _encode_items(list, iter(value))
    elif isinstance(value, dict):
        yield _MAP_32 + len(value).to_bytes(4)
        yield from _encode_items(dict, iter(value.items()))
    else:
        yield msgpack.encode(value)


def _encode_items(kind: type, items: Iterator[object]) -> Iterator[bytes]:
    count = 1
    while run := kind(islice(items, count)):
        encoded = msgpack.encode(run)
        header_bytes = 1 if len(run) < 16 else 3
        yield encoded[header_bytes:]
        count = min(2 * count, 1 + count * _PIECE_BYTES // len(encoded), _MAX_ITEMS)
