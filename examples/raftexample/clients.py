"""ClientListener: the port for HTTP clients, with as many connections as the process can afford.

`pyraft.admin.HttpPort` has the limits and the timeouts. This adds the store's figures for them, and its way to stop.
"""

from __future__ import annotations

import asyncio
import logging
import resource
import socket
import ssl
from collections.abc import Callable, Mapping
from typing import Any, Final

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError
from aiohttp.http_parser import RawRequestMessage
from yarl import URL

from pyraft.admin import HttpPort, join_address
from pyraft.host.support import QuietLog

logger = logging.getLogger(__name__)

_MOST_CLIENTS: Final = 2048
_NEXT_REQUEST_SECONDS: Final = 0.2
"""The time in which a client that has just had an answer sends its next request."""
_READ_SECONDS: Final = 10.0
"""The time in which a client has to take something of an answer."""


def affordable_clients() -> int:
    """Return how many connections of clients this process can afford: half of the file descriptors that it may have,
    and no more than fit into its memory. With TLS, asyncio takes 256 KiB for each.
    """
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return _MOST_CLIENTS if limit == resource.RLIM_INFINITY else max(1, min(_MOST_CLIENTS, limit // 2))


class ClientListener(HttpPort):
    """The port for clients. `middleware` is to be one of the application that `start` serves."""

    def __init__(self, most: int, idle_seconds: float, tls: ssl.SSLContext | None = None) -> None:
        """Take up to `most` connections, and hang up on those that are silent for `idle_seconds`."""
        super().__init__(most, idle_seconds, tls, read_seconds=_READ_SECONDS, logger=logger)

    async def start(self, connect: Callable[[], web.RequestHandler], host: str, port: int) -> tuple[str, int]:
        """Listen; return the address and the port. `connect` makes an `HttpConnection`. Raises OSError."""
        self._make = connect
        places = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
        family, _, _, _, place = places[0]
        try:
            return self.listen(family, place)
        except OSError as error:
            raise OSError(error.errno, f"cannot listen at {join_address(host, port)}: {error.strerror}") from error

    async def drain(self, seconds: float) -> None:
        """Take no more connections, and have clients leave: each is answered, and its connection ends with that.
        Return when all are, or after `seconds`.
        """
        self.leave()
        await asyncio.sleep(_NEXT_REQUEST_SECONDS)
        await self.wait_idle(seconds)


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
