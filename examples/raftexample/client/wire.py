"""Wire: the client's HTTP/1.1, on asyncio and httptools. It sends a request at most once, and follows no redirect."""

from __future__ import annotations

import asyncio
import ssl
from collections import defaultdict
from collections.abc import AsyncGenerator, Callable, Mapping
from functools import cache
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from httptools import HttpParserError, HttpParserUpgrade, HttpResponseParser

from pyraft.net.resolver import Resolver, Target

SILENCE_SECONDS: Final = 15.0
"""A stream that is silent for this long counts as broken. A node sends a line at least every 10 seconds."""

_IDLE_SECONDS: Final = 15.0
"""A connection that was unused for longer is not used again. A node closes it after twice as long."""
_MOST_UNTAKEN_BYTES: Final = 32 << 20
"""A connection stops reading when so much of a body waits. A node keeps far less for a watcher that is busy."""
_MOST_LOOK_UPS: Final = 64
_CERTIFICATE_EXPIRED: Final = 10
"""OpenSSL's X509_V_ERR_CERT_HAS_EXPIRED."""
_TOO_LATE: Final = "no answer in time"
_CLOSED: Final = "it has closed the connection"


class WireError(Exception):
    """A request has no whole answer. The message says why, and `was_sent` whether a node may have got it."""

    def __init__(self, reason: str, was_sent: bool = True) -> None:
        super().__init__(reason)
        self.was_sent = was_sent


class _Connection(asyncio.Protocol):
    """One connection, and what has arrived of its present answer. httptools calls the methods `on_*`."""

    def __init__(self, open: set[_Connection]) -> None:
        self.status = 0
        """0 until the head of the answer is whole."""
        self.head: dict[bytes, bytes] = {}
        """The headers, by their names in lower case."""
        self.is_complete = True
        self.idle_since = 0.0
        self._pieces: list[bytes] = []
        self._untaken = 0
        self._open = open
        self.loop = asyncio.get_running_loop()
        self._parser: HttpResponseParser | None = HttpResponseParser(self)
        """None once the connection has ended."""
        self._why_ended = _CLOSED
        self._is_kept_alive = False
        self._waiter: asyncio.Future[bool] | None = None

    def connection_made(self, transport: Any) -> None:
        self._transport: asyncio.Transport = transport
        self._open.add(self)

    def data_received(self, data: bytes) -> None:
        if self.is_complete or self._parser is None:  # such as a proxy's 408 on an idle connection
            self.abort()
            return
        try:
            self._parser.feed_data(data)
        except (HttpParserError, HttpParserUpgrade) as error:
            self._why_ended = f"expected HTTP: {error}"
            self.abort()
        if not self._wake() and self._untaken > _MOST_UNTAKEN_BYTES and not self.is_complete:
            self._transport.pause_reading()

    def connection_lost(self, error: Exception | None) -> None:
        is_framed = b"content-length" in self.head or b"transfer-encoding" in self.head
        if self._parser is not None and error is None and self.status and not is_framed:
            self.is_complete = True
        self._parser = None
        self._open.discard(self)
        self._wake()

    def on_message_begin(self) -> None:
        if self.is_complete:
            raise ValueError("a second answer to one request")
        self.head = {}

    def on_header(self, name: bytes, value: bytes) -> None:
        self.head[name.lower()] = value

    def on_headers_complete(self) -> None:
        assert self._parser is not None
        if (status := self._parser.get_status_code()) >= 200:
            self.status, self._is_kept_alive = status, self._parser.should_keep_alive()

    def on_body(self, piece: bytes) -> None:
        self._pieces.append(piece)
        self._untaken += len(piece)

    def on_message_complete(self) -> None:
        self.is_complete = bool(self.status)

    @property
    def is_reusable(self) -> bool:
        """Whether the last request and its answer are over, and the other side awaits another."""
        if not (self.is_complete and self._is_kept_alive) or self._parser is None:
            return False
        return not (self._transport.is_closing() or self._transport.get_write_buffer_size())

    def send(self, request: bytes) -> None:
        self.status, self.is_complete = 0, False
        if self._parser is not None:
            self._transport.write(request)

    def take(self) -> bytes:
        """Return what has arrived of the body since the last call."""
        data, self._untaken = b"".join(self._pieces), 0
        self._pieces.clear()
        return data

    async def wait(self, deadline: float) -> None:
        """Return when more may have arrived. Raises WireError if nothing does by `deadline`."""
        if self._parser is None:
            raise WireError(self._why_ended)
        self._transport.resume_reading()
        self._waiter = self.loop.create_future()
        timer = self.loop.call_at(deadline, self._wake, False)
        try:
            if not await self._waiter:
                raise WireError(_TOO_LATE)
        finally:
            timer.cancel()

    def _wake(self, is_in_time: bool = True) -> bool:
        """Return whether anybody was waiting."""
        if self._waiter is None or self._waiter.done():
            return False
        self._waiter.set_result(is_in_time)
        return True

    def abort(self) -> None:
        self._parser = None
        self._transport.abort()


class Wire:
    """Connections to any nodes. A request gets `seconds`, and half of them to connect. Failures raise WireError."""

    def __init__(self, seconds: float, headers: Mapping[str, str], authority: Path | None) -> None:
        self._is_closed = False
        self._seconds = seconds
        self._headers = {"Accept-Encoding": "identity", **headers}
        self._open: set[_Connection] = set()
        self._idle: defaultdict[str, list[_Connection]] = defaultdict(list)
        self._resolver = Resolver(_MOST_LOOK_UPS)
        self._trusted: Callable[[], ssl.SSLContext] = cache(ssl.create_default_context)
        if authority is not None:
            from pyraft.net.pem_files import Reloading, client_context  # `ctl` starts sooner without

            self._trusted = Reloading(lambda: client_context(authority), authority).current

    async def send(
        self, method: str, url: str, body: bytes, headers: Mapping[str, str]
    ) -> tuple[int, dict[bytes, bytes], bytes]:
        """Return the status of the answer, its headers by their names in lower case, and its body."""
        deadline, node = asyncio.get_running_loop().time() + self._seconds, origin(url)
        connection = await self._begin(method, node, url, body, headers)
        try:
            while not connection.is_complete:
                await connection.wait(deadline)
            return connection.status, connection.head, connection.take()
        finally:
            self._release(node, connection)

    async def stream(self, url: str, headers: Mapping[str, str]) -> AsyncGenerator[tuple[int, bytes], None]:
        """Yield the status of a GET with each piece of its body, while they keep coming. An error comes whole."""
        clock, node = asyncio.get_running_loop().time, origin(url)
        deadline = clock() + self._seconds
        connection = await self._begin("GET", node, url, b"", headers)
        try:
            while connection.status != 200 and not connection.is_complete:
                await connection.wait(deadline)
            yield connection.status, connection.take()
            while (piece := connection.take()) or not connection.is_complete:
                if piece:
                    yield connection.status, piece
                else:
                    await connection.wait(clock() + SILENCE_SECONDS)
        finally:
            self._release(node, connection)

    async def _begin(self, method: str, node: str, url: str, body: bytes, headers: Mapping[str, str]) -> _Connection:
        """Send a request, and return its connection."""
        lines = [f"{method} {url[len(node) :]} HTTP/1.1", f"Host: {node.partition('//')[2]}"]
        lines += [f"{name}: {text}" for name, text in {**self._headers, **headers}.items()]
        if method != "GET":
            lines += ["Content-Type: application/octet-stream", f"Content-Length: {len(body)}"]
        if not "".join(lines).isprintable():
            raise WireError("a header has a control character", was_sent=False)
        self._check_is_open()
        connection = self._reuse(node) or await self._connect(node)
        connection.send("\r\n".join([*lines, "", ""]).encode() + body)
        return connection

    def _check_is_open(self) -> None:
        if self._is_closed:
            raise RuntimeError("the client is closed")

    def _reuse(self, node: str) -> _Connection | None:
        idle, now = self._idle[node], asyncio.get_running_loop().time()
        while idle:
            connection = idle.pop()
            if connection.is_reusable and now - connection.idle_since < _IDLE_SECONDS:
                return connection
            connection.abort()
        return None

    def _release(self, node: str, connection: _Connection) -> None:
        connection.take()
        if connection.is_reusable:
            connection.idle_since = connection.loop.time()
            self._idle[node].append(connection)
        else:
            connection.abort()

    async def _connect(self, node: str) -> _Connection:
        try:
            parts = urlsplit(node)
            if parts.scheme not in ("http", "https") or not parts.hostname:
                raise ValueError("it is no URL of HTTP")
            async with asyncio.timeout(self._seconds / 2):
                connection = await self._reach(parts.hostname, parts.port, parts.scheme == "https")
        except (OSError, ValueError) as error:
            raise WireError(_reason(error), was_sent=False) from error
        if self._is_closed:
            connection.abort()
        self._check_is_open()
        return connection

    async def _reach(self, host: str, port: int | None, is_encrypted: bool) -> _Connection:
        """Connect to one address of `host` after another. Each gets a share of the time."""
        port = port or (443 if is_encrypted else 80)
        options: dict[str, Any] = {"ssl": self._trusted(), "server_hostname": host} if is_encrypted else {}

        async def connect(target: Target) -> _Connection:
            place, loop = target[1], asyncio.get_running_loop()
            address = f"{place[0]}%{place[3]}" if any(place[3:]) else str(place[0])
            return (await loop.create_connection(lambda: _Connection(self._open), address, port, **options))[1]

        *others, last = await self._resolver.resolve(host, port)
        for target in others:
            try:
                async with asyncio.timeout(self._seconds / 2 / (len(others) + 1)):
                    return await connect(target)
            except ssl.SSLError:  # It says more than a later address's refusal.
                raise
            except OSError:
                continue
        return await connect(last)

    async def close(self) -> None:
        """Close all connections, also those in use."""
        self._is_closed = True
        for connection in list(self._open):
            connection.abort()
        await asyncio.sleep(0)


def origin(url: str) -> str:
    """Return the scheme and host part of `url`, which identifies the node."""
    return "/".join(url.split("/", 3)[:3])


def _reason(error: Exception) -> str:
    if isinstance(error, TimeoutError):
        return _TOO_LATE
    if isinstance(error, ConnectionRefusedError):  # asyncio's message would repeat the address
        return "nobody listens there"
    if getattr(error, "verify_code", 0) == _CERTIFICATE_EXPIRED:
        return "its certificate or its CA has expired: renew it, or correct the clock of this machine"
    return str(error) or repr(error)
