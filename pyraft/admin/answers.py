"""JSON responses of the admin port. An error is `{"error": "text for people", "code": "code for programs"}`."""

from __future__ import annotations

import json
from collections.abc import Mapping
from http import HTTPStatus
from typing import Final

from aiohttp import web

from raftpb.errors import reduce_error

HEADERS: Final = {"X-Content-Type-Options": "nosniff", "Cache-Control": "no-store"}


class ProblemError(Exception):
    """Raised by a handler to send an error response with this HTTP status, error code and reason."""

    def __init__(self, status: int, code: str, reason: str) -> None:
        super().__init__(reason)
        self.status = status
        self.code = code

    __reduce__ = reduce_error


def answer_json(answer: Mapping[str, object], status: int = HTTPStatus.OK) -> web.Response:
    """Return a response in JSON."""
    return answer_encoded(json.dumps(answer).encode(), status)


def answer_encoded(body: bytes, status: int = HTTPStatus.OK) -> web.Response:
    """Return a response whose body is JSON already."""
    return web.Response(
        body=body + b"\n", status=status, content_type="application/json", charset="utf-8", headers=HEADERS
    )
