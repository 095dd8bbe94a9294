"""Reads what a node, or a proxy in its place, has answered: a document, the line of a watch, or an error."""

from __future__ import annotations

import json
from collections.abc import Mapping
from http import HTTPStatus
from typing import Any, Final, NamedTuple

from ..json_bytes import to_bytes
from .errors import (
    BadRequestError,
    ConditionFailedError,
    ForbiddenError,
    HistoryLostError,
    LeaseNotFoundError,
    ProtocolError,
    RefusedError,
    SessionExpiredError,
    TurnedAwayError,
    UnauthorizedError,
    UnavailableError,
    UnknownOutcomeError,
)
from .values import Changes

MALFORMED: Final = (ValueError, KeyError, TypeError, AttributeError, RecursionError)
"""What reading an answer raises if that is not a node's."""


class Answer(NamedTuple):
    status: int
    head: Mapping[bytes, bytes]
    body: bytes

    def header(self, name: bytes) -> str:
        """Return the header with this name in lower case, or ""."""
        return self.head.get(name, b"").decode("latin-1")

    @property
    def json(self) -> dict[str, Any]:
        try:
            document = json.loads(self.body)
        except (ValueError, RecursionError):
            document = None
        if not isinstance(document, dict):
            raise ProtocolError(f"expected the answer of a node, got {self.body[:60]!a}")
        return document

    def has_code(self, code: str) -> bool:
        """Return True if the body is a node's error with this code."""
        try:
            return self.json.get("code") == code
        except ProtocolError:
            return False

    @property
    def revision(self) -> int:
        """The revision in the ETag."""
        tag = self.header(b"etag")
        try:
            return int(tag.removeprefix("W/").strip('"'))  # a compressing proxy turns ETags into weak ones
        except ValueError:
            raise ProtocolError(f"expected a revision as ETag, got {tag[:60]!a}") from None


def changes_in(url: str, line: bytes) -> tuple[Changes, str]:
    """Return the changes in a line of a watch, and the store that it may name. Raises the error that it reports."""
    try:
        fields = json.loads(line)
        if "error" not in fields:
            changes = {to_bytes(one["key"]): _value(one) for one in fields["changes"]}
            return Changes(int(fields["revision"]), changes), fields.get("cluster_id", "")
    except MALFORMED:
        raise ProtocolError(f"expected the answer of a node at {url}, got {line[:60]!a}") from None
    raise error_of(url, HTTPStatus.SERVICE_UNAVAILABLE, line)


def _value(change: Mapping[str, object]) -> bytes | None:
    return None if change.get("deleted") else to_bytes(change["value"])


def error_of(request: str, status: int, body: bytes) -> Exception:
    """Return the exception that corresponds to an error response."""
    try:
        document = json.loads(body)
        reason, code = str(document["error"]), document["code"]
        match code:
            case "unknown_outcome":
                return UnknownOutcomeError(reason)
            case "session_expired":
                return SessionExpiredError(reason)
            case "condition_failed":
                return ConditionFailedError(reason, document["failed"], document["revision"])
            case "lease_not_found":
                return LeaseNotFoundError(reason)
            case "history_lost":
                return HistoryLostError(reason, document["oldest"])
            case "not_served" | "too_many_requests" | "removed" | "wrong_node":
                return UnavailableError(reason)
            case "unauthorized":
                return UnauthorizedError(reason)
            case "forbidden" | "misdirected_request":
                return ForbiddenError(reason)
            case "change_refused" | "full" | "number_reused":
                return RefusedError(reason)
            case "bad_request" | "too_large" | "key_too_long":
                return BadRequestError(reason)
    except MALFORMED:
        pass
    text = f"{request} was answered with {status}: {body[:200].decode(errors='backslashreplace').strip()}"
    if status > HTTPStatus.INTERNAL_SERVER_ERROR:  # a proxy may already have forwarded the request
        return UnknownOutcomeError(text)
    if status in (HTTPStatus.NOT_FOUND, HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS):
        return TurnedAwayError(text)
    if HTTPStatus.BAD_REQUEST <= status < HTTPStatus.INTERNAL_SERVER_ERROR:
        return BadRequestError(text)
    return ProtocolError(text)
