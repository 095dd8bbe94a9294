"""The handshake of `Transport`. Its frames are those of `pyraft.host.net.frames`, with bodies of its own.

    HELLO, WELCOME    magic | sender u64 | receiver u64 | longest message u64 | largest snapshot u64 | group, UTF-8
    REFUSED           the reason, UTF-8
    MESSAGES          one encoded message
    PIECE, ARRIVED    a part of a long encoded message, and its last part; MESSAGES may come between them
    PING              empty, or `InitialMembers.encode()` after the handshake; releases before 0.5 ignore the body
    PONG              empty

The receiver 0 stands for any. After HELLO and WELCOME both sides send messages.
"""

from __future__ import annotations

from struct import Struct
from typing import Final, NamedTuple

from pyraft.host.identity import MAX_ID
from pyraft.host.net.connection import Connection
from pyraft.host.net.frames import TEXT_BYTES, FrameError, Kind, encode_frame
from pyraft.host.net.nodes import PeerRefusedError
from pyraft.host.net.tls import TlsFiles

_MAGIC: Final = b"pyraft.io 1\n"
_HEAD: Final = Struct(f"!{len(_MAGIC)}sQQQQ")

SPARE_BYTES: Final = 256 * 1024
"""Every node takes a frame of this size, and a message in pieces that is so much longer than its largest snapshot."""
_AROUND_AN_ENTRY: Final = 128
"""The most bytes of an append of one entry besides that entry's data."""


class Hello(NamedTuple):
    """What a node says about itself: who it is, and how much it takes."""

    id: int
    group: str
    message_bytes: int
    snapshot_bytes: int

    @property
    def frame_bytes(self) -> int:
        """The longest message that it takes in one frame."""
        return max(self.message_bytes, SPARE_BYTES)

    @property
    def pieces_bytes(self) -> int:
        """The longest message that it takes in pieces."""
        return self.snapshot_bytes + SPARE_BYTES

    @property
    def entry_bytes(self) -> int:
        """The most data of an entry that can reach it."""
        return max(self.frame_bytes, self.pieces_bytes) - _AROUND_AN_ENTRY

    def frame(self, kind: Kind, to: int) -> bytes:
        """Return it as a HELLO or a WELCOME for node `to`."""
        head = _HEAD.pack(_MAGIC, self.id, to, self.message_bytes, self.snapshot_bytes)
        return encode_frame(kind, head + self.group.encode())


async def read_hello(connection: Connection, expected: Kind, me: Hello, tls: TlsFiles | None) -> Hello:
    """Read who the other side is. Raises FrameError if either side refuses the other, and OSError."""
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
