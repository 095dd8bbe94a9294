"""Link: what waits to be sent to one peer, and the connections with that peer."""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, NamedTuple

from pyraft.host.net.connection import Connection
from pyraft.host.net.fit import split_append
from pyraft.host.net.frames import FrameError, Kind, encode_frame
from pyraft.host.net.limits import Limits
from pyraft.host.net.problems import describe
from pyraft.host.net.quiet_log import QuietLog
from pyraft.io.hello import Hello
from pyraft.io.pieces import PIECE_BYTES, encode_parts, pieces_of
from raftpb import Message, MessageType

_IN_ORDER: Final = (MessageType.MsgApp, MessageType.MsgProp)
"""These never overtake: an append that came before the entries or the snapshot that it follows would be rejected."""
_BYTES_WITHOUT_PAUSE: Final = 2**20
"""After writing so much, the event loop's other work comes first."""


class _Queued(NamedTuple):
    message: Message
    parts: list[bytes]
    size: int


def _encode(m: Message) -> _Queued:
    parts = encode_parts(m)
    return _Queued(m, parts, sum(map(len, parts)))


class Link:
    """Sends over the oldest open connection, whichever side has opened it; without one it awaits `dial(link)`.

    Each message is written at most once. Messages keep their order, but while much data waits, those without entries
    or a snapshot overtake it, and a long message goes in pieces to let them pass. `report(m, is_sent)` is called once
    for each message, when it is written or dropped.
    """

    def __init__(
        self,
        id: int,
        limits: Limits,
        log: QuietLog,
        dial: Callable[[Link], Awaitable[None]],
        report: Callable[[Message, bool], None],
    ) -> None:
        self.id = id
        self.connections: dict[Connection, Hello] = {}
        self._limits = limits
        self._log = log
        self._dial = dial
        self._report = report
        self._queue: deque[_Queued] = deque()
        self._urgent: deque[_Queued] = deque()
        self._queued_bytes = 0
        """Those of `_queue` without a snapshot's, whose data is not copied."""
        self._has_snapshot = False
        self._bytes_without_pause = 0
        self._connected = asyncio.Event()
        self._retry_seconds = limits.first_retry_seconds
        self.is_sending = False
        """`send_all` is running, or about to."""

    def attach(self, connection: Connection, hello: Hello) -> None:
        """Use a connection whose handshake is done."""
        self.connections[connection] = hello
        self._connected.set()

    def detach(self, connection: Connection) -> None:
        """Send nothing more over a connection."""
        self.connections.pop(connection, None)

    def hang_up(self, connection: Connection) -> None:
        """Detach a connection, and close it after what was written."""
        self.detach(connection)
        connection.finish()

    def put(self, m: Message) -> None:
        """Queue `m`, or report it as lost. Raises EncodeError."""
        if m.snapshot is not None:
            self._put_snapshot(m)
        elif m.type not in _IN_ORDER and self._is_congested():
            self._put_urgent(m)
        elif len(self._queue) >= self._limits.queued_messages or self._queued_bytes >= self._limits.queued_bytes:
            self._log.warn(self.id, f"too much waits for node {self.id}, so messages are dropped; see Limits.queued_*")
            self._report(m, False)
        elif self._repeats_long_append(m):
            self._report(m, True)
        else:
            self._queue.append(queued := _encode(m))
            self._queued_bytes += queued.size

    def _put_snapshot(self, m: Message) -> None:
        if self._has_snapshot:
            self._report(m, False)
        else:
            self._queue.append(_encode(m))
            self._has_snapshot = True

    def _put_urgent(self, m: Message) -> None:
        queued = _encode(m)
        if len(self._urgent) >= self._limits.queued_messages or queued.size > PIECE_BYTES:  # a node makes none so long
            self._report(m, False)
        else:
            self._urgent.append(queued)

    def _is_congested(self) -> bool:
        return self._has_snapshot or self._queued_bytes > PIECE_BYTES or bool(self._urgent)

    def _repeats_long_append(self, m: Message) -> bool:
        """A leader repeats a probe at each heartbeat response, and those arrive while a long probe is still leaving."""
        if m.type is not MessageType.MsgApp or not self._queue or self._queue[-1].size <= PIECE_BYTES:
            return False
        last = self._queue[-1].message
        return (last.type, last.term, last.index) == (m.type, m.term, m.index)

    async def send_all(self) -> None:
        """Send until nothing waits any more."""
        try:
            while self._queue or self._urgent:
                try:
                    await self._send_some()
                    self._retry_seconds = self._limits.first_retry_seconds
                except (OSError, FrameError) as error:
                    self._log.warn(self.id, f"cannot send to node {self.id}: {describe(error)}")
                    self.drop_all()
                    await self._wait_to_retry()
        finally:
            self.is_sending = False

    async def _send_some(self) -> None:
        if self._open() is None:
            await self._dial(self)
        connection = self._open()
        if connection is None:
            raise ConnectionResetError("it has hung up")
        peer = self.connections[connection]
        await self._send_urgent(connection)
        for _ in range(len(self._queue)):
            await self._send_first(connection, peer)
            await self._send_urgent(connection)

    def _open(self) -> Connection | None:
        return next((connection for connection in self.connections if not connection.has_ended), None)

    async def _send_urgent(self, connection: Connection) -> None:
        """Wait until the connection takes more, and write the urgent messages. They are short, so none waits again."""
        if self._bytes_without_pause >= _BYTES_WITHOUT_PAUSE:
            self._bytes_without_pause = 0
            await asyncio.sleep(0)
        await connection.drain()
        while self._urgent:
            queued = self._urgent.popleft()
            self._write(connection, Kind.MESSAGES, b"".join(queued.parts))
            self._report(queued.message, True)

    async def _send_first(self, connection: Connection, peer: Hello) -> None:
        """Send the first message of the queue. It stays there meanwhile, so that `drop_all` reports it."""
        m, _, size = self._queue[0]
        if m.snapshot is not None and (len(m.snapshot.data) > peer.snapshot_bytes or size > peer.pieces_bytes):
            self._say_too_large("snapshot", peer.snapshot_bytes)
            is_sent = False
        else:
            is_sent = await self._send_message(connection, peer, self._queue[0])
        self._queue.popleft()
        if m.snapshot is None:
            self._queued_bytes -= size
        else:
            self._has_snapshot = False
        self._report(m, is_sent)

    async def _send_message(self, connection: Connection, peer: Hello, queued: _Queued) -> bool:
        """Write a message in a form that the peer takes; return False if there is none."""
        if PIECE_BYTES < queued.size <= peer.pieces_bytes:
            await self._send_pieces(connection, queued)
        elif queued.size <= peer.frame_bytes:
            self._write(connection, Kind.MESSAGES, b"".join(queued.parts))
        elif halves := split_append(queued.message):
            for half in halves:
                await self._send_urgent(connection)
                if not await self._send_message(connection, peer, _encode(half)):
                    return False
        else:
            self._say_too_large("message", max(peer.frame_bytes, peer.pieces_bytes))
            return False
        return True

    async def _send_pieces(self, connection: Connection, queued: _Queued) -> None:
        left = queued.size
        for piece in pieces_of(queued.parts):
            await self._send_urgent(connection)
            if connection.has_ended or connection not in self.connections:
                raise ConnectionResetError("the connection has ended within a long message")
            left -= len(piece)
            self._write(connection, Kind.PIECE if left else Kind.ARRIVED, piece)

    def _write(self, connection: Connection, kind: Kind, body: bytes) -> None:
        connection.write(encode_frame(kind, body))
        self._bytes_without_pause += len(body)

    def _say_too_large(self, what: str, most: int) -> None:
        text = f"node {self.id} cannot catch up: a {what} is larger than the {most} bytes that it takes"
        self._log.log(logging.ERROR, self.id, f"{text}; start it with a higher Limits.{what}_bytes")

    def drop_all(self) -> None:
        """Report all that waits as lost."""
        lost = [*self._urgent, *self._queue]
        self._urgent.clear()
        self._queue.clear()
        self._queued_bytes = 0
        self._has_snapshot = False
        for queued in lost:
            self._report(queued.message, False)

    async def _wait_to_retry(self) -> None:
        """Wait longer after each failure, but not if the peer connects."""
        self._connected.clear()
        if self._open() is None:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._retry_seconds):
                    await self._connected.wait()
        else:
            await asyncio.sleep(0)
        self._retry_seconds = min(2 * self._retry_seconds, self._limits.last_retry_seconds)
