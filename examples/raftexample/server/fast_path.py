"""A client connection with a fast path that serves keys, pages and transactions without aiohttp's application layer.

    bytes ─> one complete request of that kind ─> HttpApi.begin ─> the response, in one write
                 └── anything else, unchanged ─> aiohttp ─> HttpApi.handle

aiohttp's work for a request costs more than the store's own work for a write. The fast path avoids it for the most
frequent requests, on every node. Both paths give identical responses:

- Each request takes only one path. aiohttp gets its bytes before anything is done for it, so aiohttp also handles
  most refusals and all invalid HTTP.
- The fast path takes a request only if it ends exactly where the received bytes end. aiohttp's parser must find exactly
  one complete request, and the data must consist of just the bytes up to the first empty line plus the body. Both
  checks are needed: the parser does not report trailing bytes, and it skips empty lines before a request.
- Bytes that arrive while the fast path serves a request are buffered, and reading pauses until it has responded.
- Header lines that the parser already accepted on this connection are not parsed again (`heads`).
  Other requests are parsed a limited number at a time, as when all clients reconnect (`api.turns`).
- The leader collects a PUT body that arrives in several reads, and counts it as an upload. If the body is late, the
  node stops, or anything else is unusual, aiohttp gets all the bytes and responds within the remaining time.
- If aiohttp gets a byte of the next request before answering the current one, it keeps the connection permanently.
"""

from __future__ import annotations

import time
from email.utils import formatdate
from enum import Enum, auto
from functools import lru_cache
from http import HTTPStatus
from typing import Any, Final

from aiohttp import web
from aiohttp.base_protocol import BaseProtocol
from aiohttp.http import SERVER_SOFTWARE, HttpRequestParser, HttpVersion11

from pyraft.admin import HttpConnection
from pyraft.net.tcp import abort

from ..api import HttpApi
from ..api.answers import FAILED_INSIDE, KeyAnswer, ProblemError, answer_problem, as_response
from ..api.http_api import has_fast_path
from ..operation.traffic import Traffic
from .heads import Head, Heads
from .listener import ClientListener

_HEAD_END: Final = b"\r\n\r\n"
_LENGTH_DIGITS: Final = 18
"""The most digits accepted in Content-Length. The parser allows any number of leading zeros; `int` does not."""
_NO_HEAD: Final[Head] = ("", "", {}, 0, 0)
_UNLIMITED_BYTES: Final = 1 << 30
"""A buffer limit larger than any single read, so that the parser's streams never pause reading."""
_MAX_PIECES: Final = 1024
"""The maximum number of pieces in which the fast path collects a body, since each piece has a memory overhead."""
_NO_TIMEOUT: Final = 3e9
"""Seconds; disables aiohttp's keep-alive timeout, which misses fast-path requests. ClientListener closes idle
clients.
"""


class _Turn(Enum):
    """Whether the fast path or aiohttp gets a connection's next bytes."""

    FREE = auto()
    """No request is in progress. The next one may take the fast path."""
    GATHERING = auto()
    """The fast path is waiting for the rest of a body, and has not yet acted on the request."""
    HERE = auto()
    """The fast path is serving a request, or one waits for its turn. Further bytes are buffered."""
    LENT = auto()
    """aiohttp is serving exactly one request. The connection becomes FREE again after the response."""
    GIVEN = auto()
    """aiohttp gets all bytes until the connection ends."""


_FREE, _GATHERING, _HERE, _LENT, _GIVEN = _Turn  # up to Python 3.11, looking up an enum member on its class is slow


class AnsweringInJson(web.RequestHandler):
    """A connection that reports aiohttp's own errors in the API's JSON error format."""

    __slots__ = ()

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = HTTPStatus.INTERNAL_SERVER_ERROR,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        """Respond with a JSON error, because aiohttp's default text would echo the client's input."""
        super().handle_error(request, status, exc, message)  # writes the log
        is_bug = status >= HTTPStatus.INTERNAL_SERVER_ERROR
        reason = FAILED_INSIDE if is_bug else "expected an HTTP request, with lines and headers below the limits"
        response = answer_problem(ProblemError(HTTPStatus(status), reason))
        response.force_close()
        return response


class Connection(AnsweringInJson, HttpConnection):
    """A client connection of the aiohttp server `manager`, with a fast path for the frequent requests."""

    __slots__ = (
        "_api",
        "_began",
        "_head",
        "_heads",
        "_missing",
        "_pieces",
        "_reader",
        "_traffic",
        "_turn",
        "_unread",
    )

    def __init__(
        self, manager: web.Server, api: HttpApi, clients: ClientListener, traffic: Traffic, **options: Any
    ) -> None:
        """Create a connection. `options` are those of `aiohttp.web.RequestHandler`."""
        super().__init__(manager, clients, keepalive_timeout=_NO_TIMEOUT, **options)
        self._api = api
        self._traffic = traffic
        self._reader = self._new_reader()
        self._turn = _FREE
        self._heads = Heads()
        self._head = _NO_HEAD
        """The parsed head of the request that the fast path is collecting or serving."""
        self._began = 0.0
        self._pieces: list[bytes] = []
        """The pieces received so far of the request that the fast path is collecting."""
        self._missing = 0
        """The number of bytes of the current request still to arrive; negative if part of the next one has arrived."""
        self._unread = b""
        """The bytes that arrived while the fast path was serving a request, or that wait for their turn."""

    def _new_reader(self) -> HttpRequestParser:
        """Return an HTTP parser with the same limits as aiohttp's, but detached from the connection."""
        return HttpRequestParser(
            BaseProtocol(self._loop),
            self._loop,
            _UNLIMITED_BYTES,
            max_line_size=self.max_line_size,
            max_headers=self.max_headers,
            max_field_size=self.max_field_size,
            auto_decompress=False,
        )

    def data_received(self, data: bytes) -> None:
        """Route received bytes to the fast path or aiohttp. aiohttp also calls this without data, to resume."""
        if data:
            if self._turn is _FREE:
                self._turn = self._begin(data)
                if self._turn is _HERE or self._turn is _GATHERING:
                    return
            elif self._turn is _GATHERING:
                self._gather(data)
                return
            elif self._turn is _HERE:
                self._unread += data
                if self.transport is not None:
                    self.transport.pause_reading()
                return
            elif self._turn is _LENT:
                self._missing -= len(data)
        super().data_received(data)

    def _begin(self, data: bytes) -> _Turn:
        """Start serving `data` on the fast path if it is one eligible request, and return the new connection state.

        If that state is LENT or GIVEN, the caller must pass `data` to aiohttp.
        """
        head = self._heads.find(data)
        if head is None:
            arrivals = self._api.arrivals
            if not arrivals.has_room:
                self._unread = data
                arrivals.call(self._go_on)
                return _HERE
            arrivals.spend()
            parsed = self._parse(data)
            if isinstance(parsed, _Turn):
                return parsed
            head = parsed
        method, path, headers, head_bytes, length = head
        self._missing = head_bytes + length - len(data)
        if self._missing < 0:
            return _GIVEN
        if (
            self.transport is None
            or self.transport.get_write_buffer_size()  # aiohttp waits for the client to read earlier responses
            or self._port.is_leaving
        ):
            return _LENT
        self._began = time.perf_counter()
        if self._missing:
            if method != "PUT" or not self._api.admit(self, path, headers, length, self._hand_over):
                return _LENT
            self._pieces = [data]
        elif not self._api.begin(method, path, headers, data[head_bytes:], self._answer):
            return _LENT
        self._head = head
        self._port.begin(self)
        return _GATHERING if self._missing else _HERE

    def _parse(self, data: bytes) -> Head | _Turn:
        """Return the parsed head if `data` is one request for the fast path, possibly with an incomplete body.

        Otherwise return the state, LENT or GIVEN, in which aiohttp takes over.
        """
        try:
            messages, is_upgrade, _ = self._reader.feed_data(data)
        except Exception:  # aiohttp's own parser will hit the same error and respond
            return _GIVEN
        if len(messages) != 1:
            return _GIVEN
        message, payload = messages[0]
        method, path, headers = message.method, message.path, message.headers
        length = headers.get("Content-Length", "0")
        if message.chunked or message.upgrade or is_upgrade or len(length) > _LENGTH_DIGITS:
            return _GIVEN
        head_bytes = data.find(_HEAD_END) + len(_HEAD_END)
        self._missing = head_bytes + int(length) - len(data)
        if self._missing > 0:
            self._reader = self._new_reader()
            if not data.startswith(b"PUT ") or payload.total_bytes != len(data) - head_bytes:
                return _LENT
        elif self._missing < 0 or not payload.is_eof():
            return _GIVEN
        if (
            not has_fast_path(method, path)
            or message.should_close
            or message.version != HttpVersion11
            or "Expect" in headers
            or "Content-Encoding" in headers
        ):
            return _LENT
        head = (method, path, headers, head_bytes, int(length))
        self._heads.keep(data, head)
        return head

    def _gather(self, data: bytes) -> None:
        """Collect more of a request body, and serve the request once it is complete."""
        pieces = self._pieces
        pieces.append(data)
        self._missing -= len(data)
        if self._missing > 0 and len(pieces) < _MAX_PIECES:
            return
        if self._missing == 0:
            method, path, headers, head_bytes, _ = self._head
            body = b"".join([memoryview(pieces[0])[head_bytes:], *pieces[1:]])
            if self._api.begin(method, path, headers, body, self._answer):
                self._turn, self._pieces = _HERE, []
                self._api.uploads.release(self)
                return
        self._hand_over()

    def _hand_over(self) -> None:
        """Pass the partly collected request, if any, to aiohttp. It still counts as the same upload."""
        if self._turn is not _GATHERING:
            return
        pieces = self._pieces
        self._turn, self._head, self._pieces = _LENT, _NO_HEAD, []
        self._port.end(self)
        try:
            for piece in pieces:  # one at a time: the parser drops a request if an error follows in the same piece
                super().data_received(piece)
        except Exception as error:
            self._abort(error)

    def _answer(self, response: KeyAnswer | web.Response) -> None:
        """Send the response to the current fast-path request. Never raises, because the host calls it."""
        head, self._head = self._head, _NO_HEAD
        self._traffic.note(head[0], head[1], response.status, time.perf_counter() - self._began)
        self._port.end(self)
        if self.transport is None:
            return
        if self._port.is_leaving:
            response = as_response(response)
            response.headers["Connection"] = "close"
        try:
            whole = as_bytes(response)
            self._port.note_answer(len(whole))
            self.transport.write(whole)
        except Exception as error:
            self._abort(error)
            return
        if self._port.is_leaving:
            self.transport.close()
        elif self._unread:
            self._loop.call_soon(self._go_on)
        else:
            self._turn = _FREE

    def _go_on(self) -> None:
        """Process the buffered bytes."""
        data, self._unread = self._unread, b""
        self._turn = _FREE
        if self.transport is None:
            return
        self.transport.resume_reading()
        try:
            self.data_received(data)
        except Exception as error:
            self._abort(error)

    def _abort(self, error: Exception) -> None:
        """Close the connection after an unexpected error, as an event loop does if `data_received` raises."""
        message = "a client's connection was closed after an error"
        self._loop.call_exception_handler({"message": message, "exception": error, "protocol": self})
        if self.transport is not None:
            abort(self.transport)

    def connection_lost(self, exc: BaseException | None) -> None:
        if self._turn is _GATHERING:
            self._turn, self._pieces = _GIVEN, []
            self._port.end(self)
        self._api.uploads.release(self)
        self._api.watches.release(self)
        super().connection_lost(exc)

    async def finish_response(
        self, request: web.BaseRequest, resp: web.StreamResponse, start_time: float | None
    ) -> tuple[web.StreamResponse, bool]:
        """Send a response from aiohttp's application.

        The fast path becomes available again if the connection stays open and aiohttp holds no unprocessed bytes.
        """
        self._api.uploads.release(self)
        if isinstance(resp, web.Response) and isinstance(resp.body, bytes):
            self._port.note_answer(len(resp.body))
        response, is_lost = await super().finish_response(request, resp, start_time)
        if self._turn is _LENT:
            is_done = self._missing == 0 and request.content.is_eof()
            self._turn = _FREE if is_done and response.keep_alive else _GIVEN
        return response, is_lost


def as_bytes(response: KeyAnswer | web.Response) -> bytes:
    """Serialize a response, including the headers that aiohttp adds to every response.

    Raises ValueError if a header contains a line break, which the client would read as another header or response.
    """
    if isinstance(response, KeyAnswer):
        return (response.head() + _usual_headers(int(time.time()))).encode() + (response.body or b"")
    body = response.body
    assert body is None or isinstance(body, bytes)
    lines = [f"HTTP/1.1 {response.status} {response.reason}\r\n"]
    lines += [f"{name}: {value}\r\n" for name, value in response.headers.items()]
    if body is not None:
        lines.append(f"Content-Length: {len(body)}\r\n")
    head = "".join(lines)
    if not head.count("\r") == head.count("\n") == len(lines):
        raise ValueError(f"expected headers of one line each, got {head!a}")
    return (head + _usual_headers(int(time.time()))).encode() + (body or b"")


@lru_cache(maxsize=1)
def _usual_headers(now: int) -> str:
    """Return the Date and Server headers, and the blank line that ends a response head."""
    return f"Date: {formatdate(now, usegmt=True)}\r\nServer: {SERVER_SOFTWARE}\r\n\r\n"
