"""Keys: reads and writes of one key, pages of keys, transactions, and sessions of clients.

Conditions are those of HTTP: the ETag of a key is its revision, `If-Match` and `If-None-Match` compare it. A write
that has an `Idempotency-Key: SESSION-NUMBER` is applied once, however often it is sent; another one under the same
number is refused.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from functools import partial
from http import HTTPStatus
from typing import Final
from urllib.parse import unquote_to_bytes

from aiohttp import web

from pyraft.host import ClientNumber, Group

from .. import store as kv
from ..json_bytes import from_bytes
from ..store.commands import decode_command
from .answers import (
    FAILED_INSIDE,
    TEXT_HEADERS,
    ProblemError,
    answer_json,
    answer_problem,
    bad_request,
    not_allowed,
    problem_of,
    too_large,
)
from .asked import MAX_VALUE_BYTES, Asked, read_number
from .transactions import check_key, transaction_in

logger = logging.getLogger(__name__)

MAX_PAGE_KEYS: Final = 1000
MAX_PAGE_BYTES: Final = 1 << 20
"""A page ends with the key that reaches it."""
KEPT_REPLIES: Final = 64
"""The latest requests of a client whose replies are kept: that many may be under way at a time."""

_SHOWN_BYTES: Final = 60
"""Of a key, in an error."""

Answer = Callable[[web.Response], None]


class KeysApi:
    """Reads and writes of one member of the group that keeps the store."""

    def __init__(self, group: Group, store: kv.Store) -> None:
        self._group = group
        self._store = store

    async def one(self, asked: Asked) -> web.Response:
        """Answer a request for a single key: the path."""
        key = _key_in(asked.path)
        headers = asked.request.headers
        asked.check_parameters("consistency", "max_age", "forward")
        if asked.method == "GET":
            await self._group.read(max_age=asked.max_age, forward=asked.flag("forward", True))
            return self._found(key, headers)
        if asked.method == "PUT":
            change = kv.put(key, await asked.body(MAX_VALUE_BYTES))
        elif asked.method == "DELETE":
            change = kv.delete(key)
        else:
            raise not_allowed("GET, HEAD, PUT, DELETE")
        return _written(await self._write(asked, kv.command(*_conditions(headers, key), change)))

    def begin(self, method: str, path: str, headers: Mapping[str, str], body: bytes, answer: Answer) -> None:
        """Begin a GET or a PUT of a single key, without a task; `answer` is called with the response, once and later.

        Raises as `one` if it is refused: then nothing was done, and nothing is answered.
        """
        key = _key_in(path)
        if method == "GET":
            reader = self._group.begin_read()
            reader.add_done_callback(lambda reader: answer(_response(partial(self._read, reader, key, headers))))
        else:
            if len(body) > MAX_VALUE_BYTES:
                raise too_large()
            command = kv.command(*_conditions(headers, key), kv.put(key, body))
            self._group.begin_request(_Write(command, answer), command, _client_number(headers))

    def _read(self, reader: asyncio.Future[None], key: bytes, headers: Mapping[str, str]) -> web.Response:
        reader.result()
        return self._found(key, headers)

    def _found(self, key: bytes, asked: Mapping[str, str]) -> web.Response:
        """Return the answer to a GET with the headers `asked`."""
        found = self._store.get(key)
        if found is None:
            raise ProblemError(HTTPStatus.NOT_FOUND, "there is no such key")
        tag = f'"{found.revision}"'
        headers = {**TEXT_HEADERS, "ETag": tag}
        wanted, known = map(asked.get, ("If-Match", "If-None-Match"))
        if wanted is not None and not _names(wanted, tag):
            raise _condition_failed(0, key, found.revision)
        if known is not None and _names(known.replace("W/", ""), tag):  # a proxy that compresses makes tags weak
            return web.Response(status=HTTPStatus.NOT_MODIFIED, headers=headers)
        return web.Response(body=found.value, content_type="application/octet-stream", headers=headers)

    async def _write(self, asked: Asked, command: bytes) -> int:
        """Have a command applied; return the revision of the store. Raises ProblemError if it has changed nothing."""
        forward = asked.flag("forward", True)
        data = await self._group.propose(command, client=_client_number(asked.request.headers), forward=forward)
        return _revision(data, command)

    # -- several keys

    async def page(self, asked: Asked) -> web.Response:
        """Answer with the next keys in order."""
        count = asked.number("limit", MAX_PAGE_KEYS)
        if not count or count > MAX_PAGE_KEYS:
            raise bad_request(f"limit is a number from 1 to {MAX_PAGE_KEYS}")
        prefix, after = asked.raw("prefix") or b"", asked.raw("after")
        has_values = asked.flag("values", True)
        await self._group.read(max_age=asked.max_age, forward=asked.flag("forward", True))
        page = self._store.scan(prefix, after, count, MAX_PAGE_BYTES)
        keys = [
            {"key": from_bytes(key), "revision": revision} | ({"value": from_bytes(value)} if has_values else {})
            for key, value, revision in page.found
        ]
        last = None if page.is_last else from_bytes(page.found[-1].key)
        return answer_json({"revision": page.revision, "keys": keys, "after": last})

    async def transaction(self, asked: Asked) -> web.Response:
        """Carry out several writes, or none."""
        if any(name in asked.request.headers for name in ("If-Match", "If-None-Match")):
            raise bad_request("the conditions of a transaction stand in its body")
        command = transaction_in(await asked.body(MAX_VALUE_BYTES))
        return answer_json({"revision": await self._write(asked, command)})

    async def raise_format(self, asked: Asked) -> web.Response:
        """Lift the store to a newer format, for ever; whoever asks has to know that all members can read it."""
        to = asked.number("to")
        if to is None or not self._store.format <= to <= kv.NEWEST_FORMAT:
            raise bad_request(f"expected to=N, a format from {self._store.format} to {kv.NEWEST_FORMAT}")
        await self._write(asked, kv.raise_format(to))
        return answer_json({"format": to})

    async def register(self, _: Asked) -> web.Response:
        """Begin a session of a client."""
        return answer_json({"session": await self._group.register_client()}, HTTPStatus.CREATED)


class _Write:
    """Takes the outcome of a write, and answers; see `pyraft.host.machine.Waiter`."""

    __slots__ = ("_answer", "_command", "_is_done")

    def __init__(self, command: bytes, answer: Answer) -> None:
        self._command = command
        self._answer = answer
        self._is_done = False

    def done(self) -> bool:
        return self._is_done

    def set_result(self, result: bytes, /) -> None:
        self._is_done = True
        self._answer(_response(lambda: _written(_revision(result, self._command))))

    def set_exception(self, exception: Exception, /) -> None:
        self._is_done = True
        self._answer(_problem(exception))


def _response(make: Callable[[], web.Response]) -> web.Response:
    """Return what `make` returns, or the answer that says what it raises. Never raises: the caller is the host."""
    try:
        return make()
    except Exception as error:
        return _problem(error)


def _problem(error: Exception) -> web.Response:
    """Return the answer that says `error`. An unexpected one is logged, and its request fails alone, as in aiohttp."""
    try:
        return answer_problem(problem_of(error))
    except Exception:
        logger.exception("a request for a key has failed")
        return answer_problem(ProblemError(HTTPStatus.INTERNAL_SERVER_ERROR, FAILED_INSIDE))


def _key_in(path: str) -> bytes:
    """Return the key that a path stands for. Raises ProblemError."""
    key = unquote_to_bytes(path[1:])
    if not key:
        raise bad_request("the key is empty; /-/dashboard shows the cluster")
    check_key(key)
    return key


def _written(revision: int) -> web.Response:
    """Return the answer to a write of one key."""
    return web.Response(status=HTTPStatus.NO_CONTENT, headers={"ETag": f'"{revision}"'})


def _revision(data: bytes, command: bytes) -> int:
    """Return the revision in the store's reply to `command`. Raises ProblemError if it has changed nothing."""
    if not kv.is_reply_to(data, command):
        reason = "this Idempotency-Key belongs to another write, and this one has no effect: count further"
        raise ProblemError(HTTPStatus.UNPROCESSABLE_ENTITY, reason, "number_reused")
    reply = kv.Reply.decode(data)
    if reply.outcome == kv.Outcome.DONE:
        return reply.revision
    if reply.outcome == kv.Outcome.CONDITION_FAILED:
        conditions, _ = decode_command(command)
        raise _condition_failed(reply.failed, conditions[reply.failed][1], reply.revision)
    if reply.outcome == kv.Outcome.FULL:
        raise ProblemError(HTTPStatus.INSUFFICIENT_STORAGE, "the store is full", "full")
    raise bad_request("the store does not know such a command")


def _client_number(headers: Mapping[str, str]) -> ClientNumber | None:
    """Return the session and the number of the request that its client has given it."""
    text = headers.get("Idempotency-Key")
    if text is None:
        return None
    session, dash, number = text.strip('"').partition("-")
    if not dash:
        raise bad_request(f"expected Idempotency-Key: SESSION-NUMBER, got {text[:60]!a}")
    place = read_number(number, "the number in Idempotency-Key")
    return ClientNumber(read_number(session, "the session in Idempotency-Key"), place, max(0, place - KEPT_REPLIES + 1))


def _condition_failed(place: int, key: bytes, revision: int) -> ProblemError:
    """Return the error for a condition on `key`, which was last written at `revision`, 0 if it is absent."""
    name = key[:_SHOWN_BYTES].decode(errors="backslashreplace")
    now = f"was last written at revision {revision}" if revision else "does not exist"
    reason = f"nothing was changed: {name!a} {now} (condition {place})"
    return ProblemError(HTTPStatus.PRECONDITION_FAILED, reason, "condition_failed", failed=place, revision=revision)


def _names(tags: str, tag: str) -> bool:
    """Return whether `tags`, those of a condition, are any or have `tag` among them."""
    return tags == "*" or tag in (one.strip() for one in tags.split(","))


def _conditions(headers: Mapping[str, str], key: bytes) -> list[bytes]:
    """Return what `If-Match` and `If-None-Match` demand of `key`."""
    conditions = []
    if (tag := headers.get("If-Match")) == "*":
        conditions.append(kv.if_present(key))
    elif tag is not None:
        revision = read_number(tag.removeprefix('"').removesuffix('"'), "If-Match")
        conditions.append(kv.if_revision(key, revision) if revision else kv.if_absent(key))  # which has revision 0
    if (tag := headers.get("If-None-Match")) is not None:
        if tag != "*":
            raise bad_request("a write takes If-None-Match: *, which demands that the key is absent")
        conditions.append(kv.if_absent(key))
    return conditions
