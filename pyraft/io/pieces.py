"""Splits long messages into chunks (pieces), because copying a snapshot's data at once would block the event loop.

Concatenated, the chunks are the message's protobuf encoding. Snapshot data comes first, in a `snapshot` field of its
own; any decoder merges that with the second `snapshot` field, which has the metadata.
"""

from __future__ import annotations

from collections.abc import Iterator
from io import BytesIO
from typing import Final

from raftpb import DecodeError, Message, Snapshot, decode_message, encode_message
from raftpb.wire import read_varint

PIECE_BYTES: Final = 64 * 1024
"""Maximum chunk size. It is small because a heartbeat has to wait for the chunk ahead of it."""

_SNAPSHOT_TAG: Final = 9 << 3 | 2
_DATA_TAG: Final = 1 << 3 | 2


def encode_parts(m: Message) -> list[bytes]:
    """Encode `m` as a list of byte strings, without copying its snapshot's data. Raises EncodeError."""
    if m.snapshot is None or not m.snapshot.data:
        return [encode_message(m)]
    data = m.snapshot.data
    bare = Message(
        *(m.type, m.to, m.from_, m.term, m.log_term, m.index, m.entries, m.commit),
        snapshot=Snapshot(b"", m.snapshot.metadata),
        reject=m.reject,
        reject_hint=m.reject_hint,
        context=m.context,
        vote=m.vote,
        responses=m.responses,
    )
    data_head = _field_head(_DATA_TAG, len(data))
    snapshot_head = _field_head(_SNAPSHOT_TAG, len(data_head) + len(data))
    return [snapshot_head + data_head, data, encode_message(bare)]


def pieces_of(parts: list[bytes]) -> Iterator[bytes]:
    """Yield the bytes of `parts` in pieces of at most PIECE_BYTES."""
    for part in parts:
        for start in range(0, len(part), PIECE_BYTES):
            yield part[start : start + PIECE_BYTES]


class Assembly:
    """Collects the pieces of one message, and keeps the data of a snapshot apart from the rest."""

    def __init__(self) -> None:
        self.size = 0
        """Bytes that have arrived."""
        self._rest = BytesIO()
        self._data = BytesIO()  # `getvalue` hands out its buffer, where `bytes(bytearray)` would copy it
        self._missing = 0
        """Bytes of snapshot data that are still to come."""

    def add(self, piece: bytes) -> None:
        """Append the next chunk. Raises DecodeError."""
        is_first = self.size == 0
        self.size += len(piece)
        if is_first:
            piece = self._take_head(piece)
        data = piece[: self._missing]
        self._data.write(data)
        self._missing -= len(data)
        self._rest.write(piece[len(data) :])

    def _take_head(self, piece: bytes) -> bytes:
        """If snapshot data begins in `piece`, buffer the fields before it, sized as if without data; return the
        rest.
        """
        end = len(piece)
        field = 0
        # skip the varint fields before the snapshot
        while field < end and piece[field] < 128 and piece[field] & 7 == 0:
            _, field = read_varint(piece, field + 1, end)
        if field == end or piece[field] != _SNAPSHOT_TAG:
            return piece
        snapshot_size, content = read_varint(piece, field + 1, end)
        if content == end or piece[content] != _DATA_TAG:
            return piece
        data_size, data = read_varint(piece, content + 1, end)
        other_size = snapshot_size - (data - content) - data_size
        if data_size < 0 or other_size < 0:
            return piece  # the decoder refuses it
        self._rest.write(piece[:field] + _field_head(_SNAPSHOT_TAG, other_size))
        self._missing = data_size
        return piece[data:]

    def message(self) -> Message:
        """Return the message after its last piece. Raises DecodeError."""
        if self._missing:
            raise DecodeError(f"a snapshot that lacks its last {self._missing} bytes")
        m = decode_message(self._rest.getvalue())
        if m.snapshot is not None and not m.snapshot.data:
            m.snapshot = Snapshot(self._data.getvalue(), m.snapshot.metadata)
        return m


def _field_head(tag: int, size: int) -> bytes:
    """Return the tag and length prefix of a protobuf field of `size` bytes."""
    head = bytearray([tag])
    while size >= 128:
        head.append(size & 127 | 128)
        size >>= 7
    head.append(size)
    return bytes(head)
