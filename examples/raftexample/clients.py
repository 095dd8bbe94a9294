"""ClientListener: takes the connections of HTTP clients, as many as the process can afford.

Each connection needs a file descriptor, and a node that has none left can serve neither clients nor the other nodes. So
the number of connections is limited: beyond it, the one that has been silent for longest makes way for a new one.
Answers that wait for their clients need memory: who does not read is hung up on. Handshakes of TLS are limited by
themselves, and hold up nobody.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import resource
import socket
import ssl
from collections.abc import Awaitable, Callable, Collection, Mapping
from operator import itemgetter
from typing import Any, Final

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError
from aiohttp.http_parser import RawRequestMessage
from yarl import URL

from pyraft.host.support import QuietLog, abort, outlive, report_crash

logger = logging.getLogger(__name__)

_BACKLOG: Final = 128
_MOST_CLIENTS: Final = 2048
_ACCEPT_AGAIN_SECONDS: Final = 0.5
_HANDSHAKES: Final = 64
_HANDSHAKE_SECONDS: Final = 5.0
_NEXT_REQUEST_SECONDS: Final = 0.2
"""The time in which a client that has just had an answer sends its next request."""
_SWEEP_SECONDS: Final = 1.0
_READ_SECONDS: Final = 10.0
"""The time in which a client has to take something of an answer."""
MAX_UNREAD_BYTES: Final = 256 << 20
"""Answers that may wait to be read, all together, and a quarter more for a moment."""


def affordable_clients() -> int:
    """Return how many connections of clients this process can afford: half of the file descriptors that it may have,
    and no more than fit into its memory. With TLS, asyncio takes 256 KiB for each.
    """
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return _MOST_CLIENTS if limit == resource.RLIM_INFINITY else max(1, min(_MOST_CLIENTS, limit // 2))


class ClientListener:
    """The port for clients. `middleware` is to be one of the application that `start` serves."""

    def __init__(self, most: int, idle_seconds: float, tls: ssl.SSLContext | None = None) -> None:
        """Take up to `most` connections, and hang up on those that are silent for `idle_seconds`."""
        self._clock = asyncio.get_running_loop().time
        self._most = most
        self._idle_seconds = idle_seconds
        self._tls = tls
        self._beginning: dict[asyncio.Task[None], None] = {}
        """Handshakes under way, the oldest first."""
        self.is_leaving = False
        """Each connection ends with its next answer."""
        self._busy: set[object] = set()
        """Connections whose requests are being answered."""
        self._heard: dict[web.RequestHandler, float] = {}
        """All connections, and when they were served last; the one that has been silent for longest first."""
        self._ends: dict[web.RequestHandler, asyncio.WriteTransport] = {}
        """The transports of all connections. aiohttp forgets one that it closes, though unread answers keep it open."""
        self._answered = 0
        """Bytes of answers since unread ones were counted last."""
        self._is_free = asyncio.Event()
        self._log = QuietLog(logger)
        self._socket: socket.socket | None = None
        self._server: web.Server | None = None
        self._make: Callable[[], web.RequestHandler]
        self._accepting: list[asyncio.Task[None]] = []
        self._sweeping: list[asyncio.Task[None]] = []

    @web.middleware
    async def middleware(
        self, request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
    ) -> web.StreamResponse:
        """Remember which connections must not be closed now."""
        self.begin(request.protocol)
        try:
            response = await handler(request)
            if self.is_leaving and not response.prepared:
                response.force_close()
            return response
        finally:
            self.end(request.protocol)

    def begin(self, connection: web.RequestHandler) -> None:
        """Take note that a request is being answered: its connection must not be closed now."""
        self._busy.add(connection)

    def end(self, connection: web.RequestHandler) -> None:
        """Take note that the request is answered."""
        self._busy.discard(connection)
        self._heard.pop(connection, None)
        self._heard[connection] = self._clock()
        self._is_free.set()

    def note_answer(self, size: int) -> None:
        """Take note of an answer of `size` bytes that is about to be sent. Many at once must not fill the memory."""
        self._answered += size
        if self._answered > MAX_UNREAD_BYTES // 4:
            self._answered = 0
            self._limit_unread({one: size for one in self._ends.values() if (size := unread_bytes(one))})

    def is_busy(self, connection: web.RequestHandler) -> bool:
        """Return whether a request of this connection is being answered."""
        return connection in self._busy

    async def start(
        self, server: web.Server, connect: Callable[[], web.RequestHandler], host: str, port: int
    ) -> tuple[str, int]:
        """Listen; return the address and the port. `connect` makes a connection of `server`. Raises OSError if that
        cannot be.
        """
        self._make = connect
        loop = asyncio.get_running_loop()
        family, _, _, _, place = (await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM))[0]
        self._socket = socket.create_server(place[:2], family=family, backlog=_BACKLOG)
        self._socket.setblocking(False)
        self._server = server
        self._accepting = [asyncio.create_task(self._accept(self._socket, server), name="clients")]
        self._sweeping = [asyncio.create_task(self._sweep(server), name="clients that are silent, or do not read")]
        self._sweeping[0].add_done_callback(report_crash)
        address, port = self._socket.getsockname()[:2]
        return address, port

    async def drain(self, seconds: float) -> None:
        """Take no more connections, and have clients leave: each is answered, and its connection ends with that.
        Return when all are, or after `seconds`.
        """
        self.is_leaving = True
        await self._end(self._accepting)
        if self._server is not None and self._socket is not None:
            with contextlib.suppress(OSError):
                while True:  # whoever is connected already gets an answer, too
                    end, _ = self._socket.accept()
                    end.setblocking(False)
                    self._begin(self._server, end)
            self._socket.close()
        await asyncio.sleep(_NEXT_REQUEST_SECONDS)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while self._busy:
                    self._is_free.clear()
                    await self._is_free.wait()

    async def close(self) -> None:
        """Stop all work; connections that are open stay."""
        await self._end({*self._accepting, *self._sweeping, *self._beginning})
        if self._socket is not None:
            self._socket.close()

    @staticmethod
    async def _end(tasks: Collection[asyncio.Task[None]]) -> None:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _accept(self, listening: socket.socket, server: web.Server) -> None:
        loop = asyncio.get_running_loop()
        while True:
            try:
                end, _ = await loop.sock_accept(listening)
            except OSError as error:  # no descriptors left, or gone before it was served
                self._log.warn(0, f"cannot take a client's connection: {error}")
                await asyncio.sleep(_ACCEPT_AGAIN_SECONDS)
                continue
            try:
                await self._make_way(server)
            except BaseException:
                end.close()
                raise
            connecting = self._begin(server, end)
            if self._tls is None:  # takes no time, and is not to be given up when no more are taken
                await outlive(connecting)

    def _begin(self, server: web.Server, end: socket.socket) -> asyncio.Task[None]:
        """Have the server take a connection; the client that was waited for longest makes way."""
        if len(self._beginning) >= _HANDSHAKES:
            oldest = next(iter(self._beginning))
            del self._beginning[oldest]
            oldest.cancel()
        task = asyncio.create_task(self._connect(server, end))
        self._beginning[task] = None

        def forget(task: asyncio.Task[None]) -> None:
            self._beginning.pop(task, None)
            if task.cancelled():  # perhaps before it had begun
                end.close()

        task.add_done_callback(forget)
        return task

    async def _connect(self, server: web.Server, end: socket.socket) -> None:
        """Let the server have a connection, after the handshake if there is TLS."""
        loop = asyncio.get_running_loop()
        seconds = _HANDSHAKE_SECONDS if self._tls is not None else None
        try:
            connection = self._make()
            transport, _ = await loop.connect_accepted_socket(  # with TLS, uvloop returns a protocol of its own
                lambda: connection, end, ssl=self._tls, ssl_handshake_timeout=seconds
            )
            self._ends[connection] = transport
            self._heard.setdefault(connection, loop.time())
            self._is_free.set()
        except OSError as error:
            end.close()
            if self._tls is not None:
                self._log.warn(0, f"a client's TLS handshake failed ({type(error).__name__})")
        except BaseException:
            end.close()
            raise

    async def _make_way(self, server: web.Server) -> None:
        """Return once there may be one more connection."""
        while len(server.connections) >= self._most:
            self._log.warn(0, f"{self._most} clients are connected, the most there can be: silent ones are hung up on")
            self._forget_closed(server)
            silent = next((one for one in self._heard if one in self._ends and one not in self._busy), None)
            if silent is None:
                self._is_free.clear()
                await self._is_free.wait()
                continue
            abort(self._ends[silent])  # `close` would wait until the client has read its answers
            while silent in server.connections:
                await asyncio.sleep(0)

    def _forget_closed(self, server: web.Server) -> None:
        for one in (self._heard.keys() | self._ends.keys()) - set(server.connections):
            self._heard.pop(one, None)
            self._ends.pop(one, None)

    async def _sweep(self, server: web.Server) -> None:
        """Hang up on clients that are silent for too long, or do not read their answers."""
        loop = asyncio.get_running_loop()
        seen: dict[asyncio.BaseTransport, tuple[int, float]] = {}
        """By connection, the bytes that wait, and since when it is that many."""
        while True:
            await asyncio.sleep(_SWEEP_SECONDS)
            self._forget_closed(server)
            unread = {one: size for one in self._ends.values() if (size := unread_bytes(one))}
            now = loop.time()
            for connection, heard in list(self._heard.items()):
                if now - heard <= self._idle_seconds:
                    break
                end = self._ends.get(connection)
                if end is not None and end not in unread and connection not in self._busy:
                    abort(end)
            seen = {one: seen[one] if seen.get(one, (0,))[0] == size else (size, now) for one, size in unread.items()}
            for one in [one for one in unread if now - seen[one][1] > _READ_SECONDS]:
                self._give_up(one)
                del unread[one]
            self._limit_unread(unread)

    def _limit_unread(self, unread: Mapping[asyncio.WriteTransport, int]) -> None:
        """Hang up on those that have most to read, until the others may keep what they have."""
        total = sum(unread.values())
        for one, size in sorted(unread.items(), key=itemgetter(1), reverse=True):
            if total <= MAX_UNREAD_BYTES:
                return
            self._give_up(one)
            total -= size

    def _give_up(self, transport: asyncio.WriteTransport) -> None:
        self._log.warn(0, "a client does not read its answers, and is hung up on")
        abort(transport)


def unread_bytes(transport: asyncio.WriteTransport) -> int:
    """Return how many bytes wait for a client. With TLS, most of them wait in a second transport, for which asyncio has
    no public name. uvloop counts them from the moment when the system takes no more.
    """
    if getattr(transport, "_ssl_protocol", transport) is None:  # asyncio lets go of it if it is closed twice
        return 0
    below = getattr(getattr(transport, "_ssl_protocol", None), "_transport", None)
    return transport.get_write_buffer_size() + (below.get_write_buffer_size() if below is not None else 0)


def with_any_url(make: Callable[..., web.BaseRequest]) -> Callable[..., web.BaseRequest]:
    """Return a function that makes requests as `make` does, also if the host in their URL cannot be decoded: the client
    would have no answer. The API reads the path as it was sent.
    """

    def make_any(message: RawRequestMessage, *more: object) -> web.BaseRequest:
        try:
            return make(message, *more)
        except ValueError:
            return make(message._replace(url=URL("/")), *more)

    return make_any


def is_of_client(context: Mapping[str, Any]) -> bool:
    """Return whether an error, as a loop's exception handler gets it, is one of a single connection of a client."""
    task = context.get("future")
    work = task.get_coro() if isinstance(task, asyncio.Task) else None
    return "protocol" in context or getattr(work, "cr_code", None) is web.RequestHandler.start.__code__


class OneLine(logging.Filter):
    """Lets a request that is no HTTP cost one line, without a traceback, and that only now and then."""

    def __init__(self) -> None:
        super().__init__()
        self._log = QuietLog(logger)

    def filter(self, record: logging.LogRecord) -> bool:
        """Return False for what was logged here instead."""
        error = record.exc_info[1] if record.exc_info else None
        if not isinstance(error, HttpProcessingError):
            return True
        self._log.warn(0, f"expected an HTTP request, got something else ({type(error).__name__})")
        return False
