"""The handshake of `Transport`. It uses the frames of `pyraft.net.framing`, with its own bodies.

    HELLO, WELCOME    magic | sender u64 | receiver u64 | longest message u64 | largest snapshot u64 | group, UTF-8
    REFUSED           the reason, UTF-8
    MESSAGES          one encoded message
    PIECE, ARRIVED    a part of a long encoded message, and its last part; MESSAGES may come between them
    PING              empty, or `InitialMembers.encode()` after the handshake
    PONG              empty

The receiver 0 stands for any. After HELLO and WELCOME both sides send messages.
"""

from __future__ import annotations

from struct import Struct
from typing import Final, NamedTuple

from pyraft.disk.identity import MAX_ID
from pyraft.net.connection import Connection
from pyraft.net.framing import TEXT_BYTES, FrameError, Kind, encode_frame
from pyraft.net.refusal import PeerRefusedError
from pyraft.net.tls import TlsFiles

_MAGIC: Final = b"pyraft.io 1\n"
_HEAD: Final = Struct(f"!{len(_MAGIC)}sQQQQ")

SPARE_BYTES: Final = 256 * 1024
"""Minimum frame size that every node accepts; also how far a chunked message may exceed the snapshot limit."""
_AROUND_AN_ENTRY: Final = 128
"""Maximum overhead in bytes of an append with one entry, beyond the entry's data."""


class Hello(NamedTuple):
    """A node's handshake data: its id, group and size limits."""

    id: int
    group: str
    message_bytes: int
    snapshot_bytes: int

    @property
    def frame_bytes(self) -> int:
        """The largest message that the node accepts in one frame."""
        return max(self.message_bytes, SPARE_BYTES)

    @property
    def pieces_bytes(self) -> int:
        """The largest message that the node accepts in chunks."""
        return self.snapshot_bytes + SPARE_BYTES

    @property
    def entry_bytes(self) -> int:
        """The largest entry payload that the node can receive."""
        return max(self.frame_bytes, self.pieces_bytes) - _AROUND_AN_ENTRY

    def frame(self, kind: Kind, to: int) -> bytes:
        """Return a HELLO or WELCOME frame for node `to`."""
        head = _HEAD.pack(_MAGIC, self.id, to, self.message_bytes, self.snapshot_bytes)
        return encode_frame(kind, head + self.group.encode())


async def read_hello(connection: Connection, expected: Kind, me: Hello, tls: TlsFiles | None) -> Hello:
    """Read and check the peer's handshake. Raises FrameError if either side refuses the other, and OSError."""
    kind, body = await connection.read()
    if kind == Kind.REFUSED:
        raise FrameError(f"it refuses this node: {body[:TEXT_BYTES].decode(errors='replace')!a}")
    if kind != expected or len(body) < _HEAD.size or not body.startswith(_MAGIC):
        raise FrameError(f"expected the hello of a pyraft.io.Transport, got {body[:20]!a}")
    _, id, to, message_bytes, snapshot_bytes = _HEAD.unpack_from(body)
    group = body[_HEAD.size :].decode(errors="replace")
    if group != me.group:
        raise FrameError(f"one side is of group {group[:255]!a}, the other of {me.group!a}; check the addresses")
    if to not in (0, me.id):
        raise FrameError(f"node {to} was expected at the address of node {me.id}; check the addresses")
    if id == me.id or not 0 < id <= MAX_ID:
        raise FrameError(f"a peer of node {me.id} cannot have the id {id}")
    if tls is not None:
        try:
            tls.check_names(connection.certificate_names, id)
        except PeerRefusedError as refusal:
            raise FrameError(refusal.text) from None
    return Hello(id, group, message_bytes, snapshot_bytes)
