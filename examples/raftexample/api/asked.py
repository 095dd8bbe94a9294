"""Asked: what a request says, read with limits."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from http import HTTPStatus
from typing import Final, NamedTuple
from urllib.parse import parse_qs

from aiohttp import web

from pyraft.host import NotServedError

from .answers import ProblemError, bad_request, too_large

MAX_VALUE_BYTES: Final = 1 << 20
MAX_KEY_BYTES: Final = 4096
MAX_LINE_BYTES: Final = 7 * MAX_KEY_BYTES
"""The longest request line: a page has a prefix and a key to begin after, and every byte may be percent-encoded."""
MAX_UPLOADS: Final = 64
"""Bodies that may be arriving at a time; each may take as much memory as the largest value."""

_BODY_SECONDS: Final = 10.0


class _Admitted(NamedTuple):
    """A body that a connection gathers. `end`: when its time is over, by the event loop's clock."""

    end: float
    timer: asyncio.Handle
    hand_over: Callable[[], None]


class Uploads:
    """Counts the bodies that are arriving: those that `read` waits for, and those that a connection gathers itself."""

    def __init__(self) -> None:
        self._arriving: dict[asyncio.Timeout, None] = {}
        self._admitted: dict[object, _Admitted] = {}
        """By connection."""
        self._is_closed = False

    @property
    def count(self) -> int:
        """The number of bodies that are arriving."""
        return len(self._arriving) + len(self._admitted)

    def close(self) -> None:
        """Wait for no body any more: this node stops."""
        self._is_closed = True
        for limit in [limit for limit in self._arriving if not limit.expired()]:
            limit.reschedule(asyncio.get_running_loop().time())
        for admitted in list(self._admitted.values()):
            admitted.hand_over()

    def admit(self, connection: object, hand_over: Callable[[], None]) -> bool:
        """Count a body that `connection` gathers, until `release` or `read`; return False if there are too many.

        `hand_over` is called when its time is over, or this node stops: the request is then to go to `read`.
        """
        if self.count >= MAX_UPLOADS:
            return False
        loop = asyncio.get_running_loop()
        end = loop.time() + _BODY_SECONDS
        self._admitted[connection] = _Admitted(end, loop.call_at(end, hand_over), hand_over)
        return True

    def is_admitted(self, connection: object) -> bool:
        """Return whether the present request of `connection` was admitted."""
        return connection in self._admitted

    def release(self, connection: object) -> float | None:
        """Stop counting the body that `connection` has gathered, if any; return when its time would be over."""
        admitted = self._admitted.pop(connection, None)
        if admitted is None:
            return None
        admitted.timer.cancel()
        return admitted.end

    async def read(self, request: web.Request, limit: int) -> bytes:
        """Return all of the body. Raises ProblemError if it is too long, or takes too long."""
        end = self.release(request.protocol)
        if request.content_length is not None and request.content_length > limit:
            raise too_large()
        if any(encoding != "identity" for encoding in request.headers.getall("Content-Encoding", ())):
            raise ProblemError(HTTPStatus.UNSUPPORTED_MEDIA_TYPE, "a body is taken as it is, not encoded")
        if self.count >= MAX_UPLOADS:
            raise NotServedError("too many bodies are arriving here", may_still_happen=False)
        seconds = 0.0 if self._is_closed else _BODY_SECONDS
        limit_of_time = asyncio.timeout(seconds) if end is None or self._is_closed else asyncio.timeout_at(end)
        try:
            async with limit_of_time:
                self._arriving[limit_of_time] = None
                body = await request.read()
        except TimeoutError:
            if self._is_closed:
                raise NotServedError("this node is shutting down", may_still_happen=False) from None
            raise ProblemError(HTTPStatus.REQUEST_TIMEOUT, "the body did not arrive in time") from None
        finally:
            self._arriving.pop(limit_of_time, None)
        if len(body) > limit:
            raise too_large()
        return body


class Asked:
    """A request: its method, its path, and what its query says. All of its methods raise ProblemError."""

    def __init__(self, request: web.Request, uploads: Uploads) -> None:
        self.request = request
        self.method = "GET" if request.method == "HEAD" else request.method
        self.target = _target(request)
        """Path and query as they were sent."""
        self.path, _, query = self.target.partition("?")
        self.caller = ""
        """The name of the token by which the request was let in."""
        self._uploads = uploads
        self._query = parse_qs(query, keep_blank_values=True, errors="surrogateescape") if query else {}

    def check_parameters(self, *names: str) -> None:
        """Refuse a query with a parameter that is not one of `names`: a misspelt one must not go unnoticed."""
        for name in self._query:
            if name not in names:
                expected = f"expected {', '.join(names)}" if names else "this request has none"
                raise bad_request(f"there is no parameter {name[:60]!a}: {expected}")

    def join_query_to_path(self) -> None:
        """Take all of the target for the path, with no parameters."""
        self.path, self._query = self.target, {}

    def text(self, name: str, default: str) -> str:
        """Return a value of the query."""
        values = self._query.get(name)
        return values[-1] if values is not None else default

    def raw(self, name: str) -> bytes | None:
        """Return a value of the query as bytes; None if it is not there."""
        values = self._query.get(name)
        return values[-1].encode(errors="surrogateescape") if values is not None else None

    def flag(self, name: str, default: bool) -> bool:
        """Return a value that is true or false."""
        if name not in self._query:
            return default
        text = self.text(name, "")
        if text not in ("true", "false"):
            raise bad_request(f"{name} is true or false")
        return text == "true"

    def number(self, name: str, default: int | None = None) -> int | None:
        """Return a value that is a number from 0 on."""
        return read_number(self.text(name, ""), name) if name in self._query else default

    @property
    def max_age(self) -> float:
        """The seconds by which an answer may be out of date."""
        if not self._query:
            return 0.0
        consistency = self.text("consistency", "linearizable")
        if consistency not in ("linearizable", "stale"):
            raise bad_request("consistency is linearizable or stale")
        text = self.text("max_age", "inf" if consistency == "stale" else "0")
        try:
            seconds = float(text)
        except ValueError:
            seconds = math.nan
        if not seconds >= 0:
            raise bad_request(f"expected max_age in seconds, got {text[:60]!a}")
        return seconds

    async def body(self, limit: int) -> bytes:
        """Return the body, of up to `limit` bytes."""
        return await self._uploads.read(self.request, limit)


def read_number(text: str, name: str) -> int:
    """Return a number from 0 to 2^63 - 1. Raises ProblemError."""
    if not (text.isascii() and text.isdigit() and len(text) < 20 and int(text) < 1 << 63):
        raise bad_request(f"expected {name} as a number, got {text[:60]!a}")
    return int(text)


def _target(request: web.Request) -> str:
    """Return path and query as they were sent, without the server's own URL, which proxies' clients put before them."""
    target = request.raw_path
    if target[:7].lower() == "http://":
        slash = target.find("/", 7)
        return target[slash:] if slash >= 0 else "/"
    return target
