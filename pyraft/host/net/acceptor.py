"""Acceptor: takes connections at an address, before anybody knows whose they are.

Whoever connects has `handshake_seconds` for the handshake of TLS, if there is one, and again to say what it wants. It
makes way for others if too many do that at a time.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Callable, Coroutine
from typing import Final

from pyraft.host.net.connection import Connection
from pyraft.host.net.frames import HELLO_BYTES
from pyraft.host.net.limits import Limits
from pyraft.host.net.problems import describe, report_crash
from pyraft.host.net.quiet_log import QuietLog
from pyraft.host.net.resolver import Resolver, split_address
from pyraft.host.net.tls import TlsFiles, explain

_BACKLOG: Final = 128
_ACCEPT_AGAIN_SECONDS: Final = 0.5


class Acceptor:
    """A port. Each connection is given to `serve(connection, place)`, which has a task of its own, and reads the first
    frame; `place` is where the other side is. It calls `admit` once it knows who that is, or returns.
    """

    def __init__(
        self,
        serve: Callable[[Connection, str], Coroutine[None, None, None]],
        *,
        limits: Limits,
        log: QuietLog,
        open_ones: dict[Connection, None],
        make_socket: Callable[[socket.AddressFamily], socket.socket],
    ) -> None:
        self._serve = serve
        self._limits = limits
        self._log = log
        self._open_ones = open_ones
        self._make_socket = make_socket
        self._context: ssl.SSLContext | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._strangers: dict[asyncio.Task[None], None] = {}  # those who have not said who they are, the oldest first
        self._socket: socket.socket | None = None
        self._closings = 0

    @property
    def strangers(self) -> int:
        """The number of connections of which nobody knows yet whose they are."""
        return len(self._strangers)

    async def start(self, listen: str, tls: TlsFiles | None) -> str:
        """Listen at `listen` (host:port; 0 has the system choose) and return where: `host:port`. Of several addresses
        that a name has, it is the first of IPv4, if there is one.

        Raises ValueError if it is no such text, OSError if it cannot be bound, or files of `tls` are missing;
        RuntimeError if it listens already, or is closed during the call.
        """
        closings = self._closings
        context = tls.renewing_context(is_server=True) if tls is not None else None
        host, port = split_address(listen)
        targets = await Resolver(1).resolve(host, port)
        if self._socket is not None or closings != self._closings:
            raise RuntimeError(f"cannot listen at {listen}: the port is open already, or was closed meanwhile")
        self._context = context
        family, place = min(targets, key=lambda target: target[0] != socket.AF_INET)
        listening = self._make_socket(family)
        try:
            listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listening.bind(place)
            listening.listen(_BACKLOG)
            listening.setblocking(False)
        except OSError as error:
            listening.close()
            raise OSError(error.errno, f"cannot listen at {listen}: {error.strerror}") from error
        self._socket = listening
        self._listen()
        return f"{f'[{host}]' if ':' in host else host}:{listening.getsockname()[1]}"

    async def close(self) -> None:
        """Stop listening, and cancel every `serve` that has not returned."""
        self._closings += 1
        if self._socket is not None:
            asyncio.get_running_loop().remove_reader(self._socket)
            self._socket.close()
            self._socket = None
        await asyncio.sleep(0)  # a task that is cancelled before it has begun would leave its socket open
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def admit(self) -> None:
        """Let the connection that the current task serves make way for nobody any more."""
        task = asyncio.current_task()
        assert task is not None
        self._strangers.pop(task, None)

    def _listen(self) -> None:
        if self._socket is not None:
            asyncio.get_running_loop().add_reader(self._socket, self._accept)

    def _accept(self) -> None:
        """Take a connection that waits: one a turn, others have theirs."""
        assert self._socket is not None
        try:
            end, place = self._socket.accept()
        except (BlockingIOError, InterruptedError, ConnectionAbortedError):
            return
        except OSError as error:  # no descriptors are left: it would be tried at full speed
            self._log.warn(0, f"cannot take a connection: {error}")
            loop = asyncio.get_running_loop()
            loop.remove_reader(self._socket)
            loop.call_later(_ACCEPT_AGAIN_SECONDS, self._listen)
            return
        end.setblocking(False)
        if len(self._strangers) >= self._limits.handshakes:
            oldest = next(iter(self._strangers))
            del self._strangers[oldest]  # it takes some turns to end, and others come meanwhile
            oldest.cancel()
            self._log.warn(0, "a connection was given up: it has not said yet what it wants, and others wait")
        task = asyncio.ensure_future(self._open(end, str(place[0])))
        self._tasks.add(task)
        self._strangers[task] = None
        task.add_done_callback(self._forget)
        task.add_done_callback(report_crash)

    def _forget(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        self._strangers.pop(task, None)

    async def _open(self, end: socket.socket, place: str) -> None:
        """Make a connection of the socket `end`, after the handshake of TLS if there is one, and have it served."""
        connection = Connection(self._limits, HELLO_BYTES, self._open_ones)
        opening = asyncio.get_running_loop().connect_accepted_socket(  # with TLS, uvloop returns a protocol of its own
            lambda: connection,
            end,
            ssl=self._context,
            ssl_handshake_timeout=None if self._context is None else self._limits.handshake_seconds,
        )
        try:
            await connection.open(opening)
        except OSError as error:
            error = explain(error, self._context is not None)
            self._log.warn(0, f"a connection from {place} came to nothing: {describe(error)}")
        else:
            await self._serve(connection, place)
