"""Link: what waits to be sent to one peer, and the connections with that peer."""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from pyraft.host.net.connection import Connection
from pyraft.host.net.frames import FrameError, Kind, encode_frame
from pyraft.host.net.limits import Limits
from pyraft.host.net.problems import describe
from pyraft.host.net.quiet_log import QuietLog
from pyraft.io.hello import Hello
from raftpb import Message, encode_message

PIECE_BYTES: Final = 256 * 1024


class Link:
    """Sends over the oldest open connection, whichever side has opened it; without one it awaits `dial(link)`.

    Each message is written at most once. A snapshot goes in pieces, with other messages between them. `report(m,
    is_sent)` is called once for each message, when it is written or dropped.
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
        self._queue: deque[tuple[Message, bytes]] = deque()
        self._queued_bytes = 0
        self._snapshot: Message | None = None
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
            if self._snapshot is None:
                self._snapshot = m
            else:
                self._report(m, False)
        elif len(self._queue) >= self._limits.queued_messages or self._queued_bytes >= self._limits.queued_bytes:
            self._report(m, False)
        else:
            data = encode_message(m)
            self._queue.append((m, data))
            self._queued_bytes += len(data)

    async def send_all(self) -> None:
        """Send until nothing waits any more."""
        try:
            while self._queue or self._snapshot is not None:
                try:
                    await self._send_some()
                    self._retry_seconds = self._limits.first_retry_seconds
                except (OSError, FrameError) as error:
                    self._log.warn(self.id, f"cannot send to node {self.id}: {describe(error)}")
                    self._drop_all()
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
        await self._send_queue(connection, peer)
        if (m := self._snapshot) is not None:
            is_sent = await self._send_snapshot(connection, peer, m)
            self._snapshot = None
            self._report(m, is_sent)

    def _open(self) -> Connection | None:
        return next((connection for connection in self.connections if not connection.has_ended), None)

    async def _send_queue(self, connection: Connection, peer: Hello) -> None:
        for _ in range(len(self._queue)):
            await connection.drain()
            m, data = self._queue.popleft()
            self._queued_bytes -= len(data)
            if len(data) <= peer.message_bytes:
                connection.write(encode_frame(Kind.MESSAGES, data))
            else:
                self._say_too_large("message", peer.message_bytes)
            self._report(m, len(data) <= peer.message_bytes)

    async def _send_snapshot(self, connection: Connection, peer: Hello, m: Message) -> bool:
        if m.snapshot is not None and len(m.snapshot.data) > peer.snapshot_bytes:
            self._say_too_large("snapshot", peer.snapshot_bytes)
            return False
        data = encode_message(m)
        for start in range(0, len(data), PIECE_BYTES):
            end = start + PIECE_BYTES
            connection.write(encode_frame(Kind.PIECE if end < len(data) else Kind.ARRIVED, data[start:end]))
            await asyncio.sleep(0)
            await connection.drain()
            await self._send_queue(connection, peer)
        return True

    def _say_too_large(self, what: str, most: int) -> None:
        text = f"node {self.id} cannot catch up: a {what} is larger than the {most} bytes that it takes"
        self._log.log(logging.ERROR, self.id, f"{text}; start it with a higher Limits.{what}_bytes")

    def _drop_all(self) -> None:
        lost = [m for m, _ in self._queue] + ([] if self._snapshot is None else [self._snapshot])
        self._queue.clear()
        self._queued_bytes, self._snapshot = 0, None
        for m in lost:
            self._report(m, False)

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
