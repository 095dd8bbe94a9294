"""The port for HTTP clients, which accepts as many connections as the process can afford.

`pyraft.admin.HttpPort` enforces the limits and timeouts. This module supplies the store's values for them, and a
graceful shutdown.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Callable, Mapping
from typing import Any, Final

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError
from aiohttp.http_parser import RawRequestMessage
from yarl import URL

from pyraft.admin import HttpPort, join_address
from pyraft.net.quiet_log import QuietLog
from pyraft.net.resolver import Resolver

logger = logging.getLogger(__name__)

_NEXT_REQUEST_SECONDS: Final = 0.2
"""How long `drain` allows a client that has just received a response to send its next request."""
_READ_SECONDS: Final = 10.0
"""Timeout for a client to read at least part of a pending response."""


class ClientListener(HttpPort):
    """The port for HTTP clients. The application that `start` serves must include this object's `middleware`."""

    def __init__(self, most: int, idle_seconds: float, tls: ssl.SSLContext | None = None) -> None:
        """Accept up to `most` connections, and close those that are idle for `idle_seconds`."""
        super().__init__(most, idle_seconds, tls, read_seconds=_READ_SECONDS, logger=logger, is_for_clients=True)

    async def start(self, connect: Callable[[], web.RequestHandler], host: str, port: int) -> tuple[str, int]:
        """Start listening, and return (address, port). `connect` creates an `HttpConnection`. Raises OSError."""
        self._make = connect
        family, place = (await Resolver(1).resolve(host, port))[0]
        try:
            return self.listen(family, place)
        except OSError as error:
            raise OSError(error.errno, f"cannot listen at {join_address(host, port)}: {error.strerror}") from error

    async def drain(self, seconds: float) -> None:
        """Stop accepting connections, and close each open one after its response.

        Return once all clients have their responses, or after `seconds`.
        """
        self.leave()
        await asyncio.sleep(_NEXT_REQUEST_SECONDS)
        await self.wait_idle(seconds)


def with_any_url(make: Callable[..., web.BaseRequest]) -> Callable[..., web.BaseRequest]:
    """Wrap the request factory `make` so that it tolerates a URL whose host cannot be decoded.

    Otherwise the client would get no response. The API is not affected, because it reads the raw path.
    """

    def make_any(message: RawRequestMessage, *more: object) -> web.BaseRequest:
        try:
            return make(message, *more)
        except ValueError:
            return make(message._replace(url=URL("/")), *more)

    return make_any


def is_of_client(context: Mapping[str, Any]) -> bool:
    """Return whether the `context` passed to a loop's exception handler concerns only one connection.

    That is any error that names a protocol, even a peer's, and any error in aiohttp's task for a client.
    """
    task = context.get("future")
    work = task.get_coro() if isinstance(task, asyncio.Task) else None
    return "protocol" in context or getattr(work, "cr_code", None) is web.RequestHandler.start.__code__


class OneLine(logging.Filter):
    """A log filter that reduces a malformed HTTP request to one rate-limited warning without a traceback."""

    def __init__(self) -> None:
        super().__init__()
        self._log = QuietLog(logger)

    def filter(self, record: logging.LogRecord) -> bool:
        """Replace the record of an HTTP parsing error with a short warning."""
        error = record.exc_info[1] if record.exc_info else None
        if not isinstance(error, HttpProcessingError):
            return True
        self._log.warn(0, f"expected an HTTP request, got something else ({type(error).__name__})")
        return False
