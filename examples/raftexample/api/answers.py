"""HTTP responses: single-key answers, JSON and errors.

An error is `{"error": "for people", "code": "for programs"}`, sometimes with extra fields.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from http import HTTPStatus
from typing import Final

from aiohttp import web

from pyraft.admin import AccessRefusedError
from pyraft.host import ChangeRefusedError, NotServedError, RemovedError, SessionExpiredError

from ..json_bytes import JsonBytesError
from ..store import HistoryLostError
from .changes import ChangeError

TEXT_HEADERS: Final = {"X-Content-Type-Options": "nosniff", "Cache-Control": "no-store"}

FAILED_INSIDE: Final = "a request has failed inside this node, whose log says why"

_VALUE_HEADERS: Final = {**TEXT_HEADERS, "Content-Type": "application/octet-stream"}
_VALUE_LINES: Final = "".join(f"{name}: {value}\r\n" for name, value in _VALUE_HEADERS.items())
_JSON_HEADERS: Final = {**TEXT_HEADERS, "Content-Type": "application/json; charset=utf-8"}
_JSON_LINES: Final = "".join(f"{name}: {value}\r\n" for name, value in _JSON_HEADERS.items())
_JSON_HEADS: Final = {
    one.value: f"HTTP/1.1 {one.value} {one.phrase}\r\n{_JSON_LINES}" for one in (HTTPStatus.OK, HTTPStatus.CREATED)
}
_ENCODER: Final = json.JSONEncoder(check_circular=False)


class KeyAnswer:
    """A lightweight response for one key: its value, or confirmation of a write if `body` is None.

    Building a `web.Response` would cost a fifth of a read's time.
    """

    __slots__ = ("body", "revision", "status")

    def __init__(self, revision: int, body: bytes | None = None) -> None:
        self.revision = revision
        self.body = body
        self.status = 204 if body is None else 200

    def response(self) -> web.Response:
        """Convert this answer to an aiohttp response."""
        headers = {"ETag": f'"{self.revision}"', **({} if self.body is None else _VALUE_HEADERS)}
        return web.Response(status=self.status, body=self.body, headers=headers)

    def head(self) -> str:
        """Return the status line and headers of `response` as text, including the body's length."""
        if self.body is None:
            return f'HTTP/1.1 204 No Content\r\nETag: "{self.revision}"\r\n'
        return f'HTTP/1.1 200 OK\r\nETag: "{self.revision}"\r\n{_VALUE_LINES}Content-Length: {len(self.body)}\r\n'


class JsonAnswer(KeyAnswer):
    """A lightweight response in JSON, with the status 200 or 201."""

    __slots__ = ()

    def __init__(self, revision: int, body: bytes, status: int = 200) -> None:
        self.revision = revision
        self.body = body
        self.status = status

    def response(self) -> web.Response:
        """See KeyAnswer."""
        return web.Response(status=self.status, body=self.body, headers=_JSON_HEADERS)

    def head(self) -> str:
        """See KeyAnswer."""
        return f"{_JSON_HEADS[self.status]}Content-Length: {len(self.body or b'')}\r\n"


def as_response(answer: KeyAnswer | web.Response) -> web.Response:
    """Return `answer` as an aiohttp response."""
    return answer.response() if isinstance(answer, KeyAnswer) else answer


class ProblemError(Exception):
    """An error to send as an HTTP response. `more` adds fields to its JSON body."""

    def __init__(self, status: HTTPStatus, reason: str, code: str = "", **more: object) -> None:
        super().__init__(reason)
        self.status = status
        self.answer: dict[str, object] = {
            "error": reason,
            "code": code or status.phrase.lower().replace(" ", "_"),
            **more,
        }
        self.headers: dict[str, str] = {}


def bad_request(reason: str) -> ProblemError:
    """Return a 400 error for a malformed request."""
    return ProblemError(HTTPStatus.BAD_REQUEST, reason)


def not_allowed(methods: str, hint: str = "") -> ProblemError:
    """Return the error for a method other than `methods`."""
    reason = f"expected one of the methods {methods}"
    problem = ProblemError(HTTPStatus.METHOD_NOT_ALLOWED, f"{reason}; {hint}" if hint else reason)
    problem.headers["Allow"] = methods
    return problem


def too_large(limit: int) -> ProblemError:
    """Return the error for a body of more than `limit` bytes."""
    reason = f"the body is too large; the limit is {limit} bytes"
    return ProblemError(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, reason, "too_large")


def unavailable(error: NotServedError) -> ProblemError:
    """Return the 503 error for `error`, without a `Retry-After` header."""
    code = "unknown_outcome" if error.may_still_happen else "not_served"
    return ProblemError(HTTPStatus.SERVICE_UNAVAILABLE, error.reason, code, may_still_happen=error.may_still_happen)


def problem_of(error: Exception) -> ProblemError:
    """Convert `error` to a ProblemError. Re-raise it if neither the request nor the cluster caused it."""
    match error:
        case ProblemError():
            return error
        case AccessRefusedError():
            problem = ProblemError(error.status, str(error))
            if error.status == HTTPStatus.UNAUTHORIZED:
                problem.headers["WWW-Authenticate"] = "Bearer"
            return problem
        case ChangeError() | JsonBytesError():
            return bad_request(str(error))
        case ChangeRefusedError():
            return ProblemError(HTTPStatus.CONFLICT, str(error), "change_refused")
        case SessionExpiredError():
            return ProblemError(HTTPStatus.CONFLICT, str(error), "session_expired")
        case RemovedError():
            return ProblemError(HTTPStatus.GONE, str(error), "removed")
        case HistoryLostError():
            return ProblemError(HTTPStatus.GONE, str(error), "history_lost", oldest=error.oldest)
        case NotServedError():
            problem = unavailable(error)
            problem.headers["Retry-After"] = "1"
            return problem
    raise error


def answer_problem(problem: ProblemError) -> web.Response:
    """Return the response for a problem."""
    return answer_json(problem.answer, problem.status, problem.headers)


def answer_json(
    answer: Mapping[str, object], status: int = HTTPStatus.OK, headers: Mapping[str, str] | None = None
) -> web.Response:
    """Return a response in JSON."""
    return web.Response(body=json_line(answer), status=status, headers={**_JSON_HEADERS, **(headers or {})})


def json_line(answer: Mapping[str, object]) -> bytes:
    """Return the body of a response in JSON."""
    return f"{_ENCODER.encode(answer)}\n".encode()
