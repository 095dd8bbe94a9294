"""Connection: a client's connection, which answers whole GETs and PUTs of one key without aiohttp's application.

    bytes ─> one whole GET or PUT of a key ─> HttpApi.begin ─> the answer, in one write
                 └── anything else, unchanged ─> aiohttp ─> HttpApi.handle

aiohttp creates a task and several objects for each request, which takes more time than all the work of the store for a
write. This module saves that for the most frequent requests. Nobody can tell the two ways apart by their answers:

- The bytes of a request go one way only. aiohttp gets them before anything is done for the request, so it also refuses
  and forwards requests, and answers everything that is not valid HTTP.
- A request is answered here only if it ends where the received bytes end. aiohttp's parser must have found exactly one
  complete request, and the bytes up to the first empty line and those of the body must be all that there are. Either
  condition alone is not enough: the parser does not tell what follows, and it skips empty lines before a request.
- Bytes that arrive while a request is answered here wait. Reading is paused until then.
- The parser is skipped for header lines that it has accepted on this connection (`examples.raftexample.heads`).
- The body of a PUT may come in several reads, and is gathered here. It counts as an upload. If it is late, the node
  stops, or anything else is unusual, aiohttp gets all its bytes and answers, with the time that is left.
- aiohttp keeps the connection for good as soon as it has a byte of a second request.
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
from pyraft.host.support import abort

from .api import HttpApi
from .api.answers import FAILED_INSIDE, KeyAnswer, ProblemError, answer_problem, as_response
from .clients import ClientListener
from .heads import Head, Heads
from .operation.traffic import Traffic

_USUAL: Final = frozenset({"GET", "PUT"})
_HEAD_END: Final = b"\r\n\r\n"
_LENGTH_DIGITS: Final = 18
"""The parser allows any number of zeros before a length, and `int` does not."""
_NO_HEAD: Final[Head] = ("", "", {}, 0, 0)
_UNLIMITED_BYTES: Final = 1 << 30
"""More than arrives at once, so that the parser's streams never ask for a pause."""
_MAX_PIECES: Final = 1024
"""Of a body that is gathered here. Each takes some memory besides its bytes."""
_NO_TIMEOUT: Final = 3e9
"""Seconds. ClientListener closes silent connections; aiohttp does not know which requests are answered here."""


class _Turn(Enum):
    """Says who gets the bytes that arrive next."""

    FREE = auto()
    """No request is being answered. The next one may be answered here."""
    GATHERING = auto()
    """The rest of a body is awaited here. Nothing has been done for its request yet."""
    HERE = auto()
    """A request is being answered here. The bytes wait."""
    LENT = auto()
    """aiohttp has one request, and no byte after it. The connection is free again when that is answered."""
    GIVEN = auto()
    """aiohttp gets all bytes until the connection ends."""


_FREE, _GATHERING, _HERE, _LENT, _GIVEN = _Turn  # up to Python 3.11 a member that is looked up in its class takes long


class AnsweringInJson(web.RequestHandler):
    """A connection on which aiohttp's own errors look as those of the API."""

    __slots__ = ()

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = HTTPStatus.INTERNAL_SERVER_ERROR,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        """Answer with an error in JSON. The text of aiohttp would repeat what the client has sent."""
        super().handle_error(request, status, exc, message)  # writes the log
        is_bug = status >= HTTPStatus.INTERNAL_SERVER_ERROR
        reason = FAILED_INSIDE if is_bug else "expected an HTTP request, with lines and headers below the limits"
        response = answer_problem(ProblemError(HTTPStatus(status), reason))
        response.force_close()
        return response


class Connection(AnsweringInJson, HttpConnection):
    """One connection of a client. It belongs to the aiohttp server `manager`."""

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
        """That of the request that is gathered or answered here."""
        self._began = 0.0
        self._pieces: list[bytes] = []
        """The bytes of the request that is gathered, as they have arrived."""
        self._missing = 0
        """The bytes of a gathered or lent request that have not arrived yet; negative if bytes of the next one have."""
        self._unread = b""
        """The bytes that arrived while a request was answered here."""

    def _new_reader(self) -> HttpRequestParser:
        """Return a parser with the limits of aiohttp's own. It has no influence on the connection."""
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
        """See `asyncio.Protocol`. aiohttp also calls it, without data, to continue after a pause."""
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
        """Begin to answer `data` if it is one usual request. Return who gets the next bytes; if that is aiohttp, it
        also gets `data`.
        """
        head = self._heads.find(data)
        if head is None:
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
            or self.transport.get_write_buffer_size()  # aiohttp waits until the client has read its answers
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
        """Return the head of `data` if that is one usual request, or its head and a part of its body. Otherwise return
        how aiohttp gets it.
        """
        try:
            messages, is_upgrade, _ = self._reader.feed_data(data)
        except Exception:  # aiohttp's own parser says so again, and answers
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
            method not in _USUAL
            or path[:1] != "/"
            or path[:3] == "/-/"
            or "?" in path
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
        """Take more of a body; begin to answer if that is all of it."""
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
        """Let aiohttp have the request that is gathered here, if there is one. It remains the same upload."""
        if self._turn is not _GATHERING:
            return
        pieces = self._pieces
        self._turn, self._head, self._pieces = _LENT, _NO_HEAD, []
        self._port.end(self)
        try:
            for piece in pieces:  # the parser drops a request if it finds an error behind it in the same piece
                super().data_received(piece)
        except Exception as error:
            self._abort(error)

    def _answer(self, response: KeyAnswer | web.Response) -> None:
        """Send the answer to the request that is answered here. Never raises: the caller is the host."""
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
        """Take the bytes that have waited."""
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
        """See `asyncio.Protocol`."""
        if self._turn is _GATHERING:
            self._turn, self._pieces = _GIVEN, []
            self._port.end(self)
        self._api.uploads.release(self)
        super().connection_lost(exc)

    async def finish_response(
        self, request: web.BaseRequest, resp: web.StreamResponse, start_time: float | None
    ) -> tuple[web.StreamResponse, bool]:
        """Send an answer of aiohttp's application. The connection is free again if aiohttp keeps it open and has no
        byte that it has not used.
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
    """Return a response as it is sent, with the headers that aiohttp adds to each. Raises ValueError if a header
    contains a line end: the client would take what follows for another header or another answer.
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
    """Return the last headers of every response, and the end of its head."""
    return f"Date: {formatdate(now, usegmt=True)}\r\nServer: {SERVER_SOFTWARE}\r\n\r\n"
