"""Acceptor: accepts connections on a port, and tracks them until the peer has identified itself.

A peer has `handshake_seconds` for its handshake; `serve` must enforce that. If too many handshakes are pending, the
oldest one is dropped.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine

from pyraft.net.connection import Connection
from pyraft.net.framing import HELLO_BYTES
from pyraft.net.limits import Limits
from pyraft.net.problems import report_crash
from pyraft.net.quiet_log import QuietLog
from pyraft.net.resolver import split_address
from pyraft.net.streams import Streams, StreamServer


class Acceptor:
    """A listening port. Each connection is passed to `serve(connection, place)`, where `place` is the peer's address.

    `serve` runs in its own task and reads the first frame. It then calls `admit` once it has identified the peer, or
    returns.
    """

    def __init__(
        self,
        serve: Callable[[Connection, str], Coroutine[None, None, None]],
        *,
        limits: Limits,
        log: QuietLog,
        open_ones: dict[Connection, None],
    ) -> None:
        self._serve = serve
        self._limits = limits
        self._log = log
        self._open_ones = open_ones
        self._tasks: dict[asyncio.Task[None], Connection] = {}
        self._strangers: dict[asyncio.Task[None], None] = {}  # pending handshakes, oldest first
        self._server: StreamServer | None = None
        self._closings = 0

    @property
    def strangers(self) -> int:
        """The number of connections whose peer is not identified yet."""
        return len(self._strangers)

    async def start(self, listen: str, streams: Streams) -> str:
        """Listen on `listen` (host:port, with port 0 for any free one), and return the bound `host:port`.

        Raises ValueError for a malformed address, OSError if it cannot be bound, and RuntimeError if the acceptor is
        already listening or is closed during the call.
        """
        split_address(listen)
        closings = self._closings
        if self._server is None:
            server = await streams.listen(listen.strip(), lambda: self._make_connection(closings))
            if self._server is None and closings == self._closings:
                self._server = server
                return server.address
            await server.close()
        raise RuntimeError(f"cannot listen at {listen}: the port is open already, or was closed meanwhile")

    async def close(self) -> None:
        """Stop listening, and cancel every `serve` that has not returned."""
        self._closings += 1
        server, self._server = self._server, None
        try:
            if server is not None:
                await server.close()
        finally:
            tasks = list(self._tasks)
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    def admit(self) -> None:
        """Mark the current task's connection as identified, so that new connections cannot evict it."""
        task = asyncio.current_task()
        assert task is not None
        self._strangers.pop(task, None)

    def _make_connection(self, closings: int) -> Connection:
        connection = Connection(self._limits, HELLO_BYTES, self._open_ones)
        connection.when_made(lambda made, place: self._accept(made, place, closings))
        return connection

    def _accept(self, connection: Connection, place: str, closings: int) -> None:
        if closings != self._closings:
            connection.end(ConnectionResetError("the port is closed"))
            return
        if len(self._strangers) >= self._limits.handshakes:
            oldest = next(iter(self._strangers))
            del self._strangers[oldest]  # remove it now: cancelling takes a while, and more connections arrive
            oldest.cancel()
            self._log.warn(
                0,
                "a connection was given up: too many are in their handshake (see Limits.handshakes), and it was the "
                "oldest",
            )
        task = asyncio.ensure_future(self._serve(connection, place))
        self._tasks[task] = connection
        self._strangers[task] = None
        task.add_done_callback(self._forget)
        task.add_done_callback(report_crash)

    def _forget(self, task: asyncio.Task[None]) -> None:
        connection = self._tasks.pop(task)
        self._strangers.pop(task, None)
        if task.cancelled():  # possibly before `serve` started
            connection.end(ConnectionResetError("hung up"))
