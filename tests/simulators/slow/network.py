"""A virtual network with limited bandwidth."""

from __future__ import annotations

from collections import deque
from contextvars import Context
from random import Random
from typing import Final

from rafttest.virtual.connection import End
from rafttest.virtual.loop import VirtualLoop
from rafttest.virtual.network import VirtualNetwork

_PIECE_BYTES: Final = 8 << 10


class _Link:
    """The data queued on one slow link, per connection. A None item marks the end of a connection."""

    def __init__(self, bytes_per_second: int) -> None:
        self.bytes_per_second = bytes_per_second
        self.waiting: dict[End, deque[bytes | None]] = {}
        self.is_busy = False


class ShapedNetwork(VirtualNetwork):
    """A VirtualNetwork with slow links. The connections of a link take turns, a few kilobytes at a time."""

    def __init__(self, loop: VirtualLoop, random: Random, latency: float) -> None:
        super().__init__(loop, random, lambda *_: latency, lambda _: None)
        self._into: dict[int, _Link] = {}
        self._out_of: dict[int, _Link] = {}

    def slow_down(self, machine: int, bytes_per_second: int, *, is_outgoing: bool) -> None:
        """Limit the bandwidth into `machine`, or out of it if `is_outgoing`, from now on."""
        (self._out_of if is_outgoing else self._into)[machine] = _Link(bytes_per_second)

    def carry(self, end: End, data: bytes | None) -> None:
        link = self._out_of.get(end.machine) or self._into.get(end.other.machine)
        if link is None:
            super().carry(end, data)
            return
        pieces = [None] if data is None else [data[at : at + _PIECE_BYTES] for at in range(0, len(data), _PIECE_BYTES)]
        link.waiting.setdefault(end, deque()).extend(pieces)
        if not link.is_busy:
            self._send_piece(link)

    def _send_piece(self, link: _Link) -> None:
        link.is_busy = bool(link.waiting)
        if not link.is_busy:
            return
        end = next(iter(link.waiting))
        pieces = link.waiting.pop(end)
        piece = pieces.popleft()
        while piece is not None and len(piece) < _PIECE_BYTES and pieces and pieces[0] is not None:
            piece += pieces.popleft() or b""  # Merge small writes: a stream has no write boundaries.
        if pieces:
            link.waiting[end] = pieces
        at = self.loop.now + len(piece or b"") / link.bytes_per_second
        self.loop.call_at(at, self._end_piece, link, end, piece, context=Context())

    def _end_piece(self, link: _Link, end: End, piece: bytes | None) -> None:
        super().carry(end, piece)
        self._send_piece(link)
