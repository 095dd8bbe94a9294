"""Pages of keys: `/-/keys` lists the keys with a prefix, in order."""

from __future__ import annotations

import asyncio
import re
from functools import partial
from typing import Final, NamedTuple

from aiohttp import web

from pyraft.host import Group, NotServedError

from ..json_bytes import from_bytes
from ..store import Store
from .answers import JsonAnswer, bad_request, json_line
from .asked import Asked, Query
from .turns import Turns
from .writes import Answer, response_to

PARAMETERS: Final = ("prefix", "after", "limit", "values", "consistency", "max_age", "forward")
FAST_PATH: Final = re.compile(r"/-/keys\?[\w/.%~:@,=+&-]{1,1024}", re.ASCII)
"""The targets of a GET that `Pages.begin` may serve."""

MAX_PAGE_KEYS: Final = 1000
MAX_PAGE_BYTES: Final = 1 << 20
"""Soft size limit of a page: the key that reaches it is the last."""
_SHORT_PAGE_KEYS: Final = 100
"""A longer page gains nothing from the fast path, and one of 1 MiB costs a quarter more there, in page faults."""


class _Wanted(NamedTuple):
    prefix: bytes
    after: bytes | None
    limit: int
    has_values: bool


class Pages:
    """Serves pages on one member of the store's Raft group."""

    def __init__(self, group: Group, store: Store) -> None:
        self._group = group
        self._store = store
        self._turns = Turns()

    async def serve(self, asked: Asked) -> web.Response:
        """Return the next page of keys."""
        wanted = _wanted_by(asked)
        await self._group.read(max_age=asked.max_age, forward=asked.flag("forward", True))
        return (await self._turns.run(partial(self._page, wanted))).response()

    def begin(self, target: str, answer: Answer) -> None:
        """Start a linearizable read of a short page without aiohttp, or raise if it must go through that."""
        query = Query(target.partition("?")[2])
        query.check_parameters("prefix", "after", "limit", "values")
        wanted = _wanted_by(query)
        if wanted.limit > _SHORT_PAGE_KEYS:
            raise NotServedError("this page may be long", may_still_happen=False)
        self._group.begin_read().add_done_callback(partial(self._answer, wanted, answer))

    def _answer(self, wanted: _Wanted, answer: Answer, read: asyncio.Future[None]) -> None:
        """Answer a request of the fast path whose read is done. Never raises: the caller is the event loop."""
        if not self._turns.has_room:
            self._turns.call(partial(self._answer, wanted, answer, read))
            return
        try:
            failure = read.exception()  # Raising it here would form a reference cycle with this frame.
            response = response_to(failure) if isinstance(failure, Exception) else self._page(wanted)
        except Exception as error:
            response = response_to(error)
        answer(response)

    def _page(self, wanted: _Wanted) -> JsonAnswer:
        page = self._store.scan(wanted.prefix, wanted.after, wanted.limit, MAX_PAGE_BYTES, wanted.has_values)
        if wanted.has_values:
            keys = [{"key": from_bytes(key), "revision": at, "value": from_bytes(data)} for key, data, at in page.found]
        else:
            keys = [{"key": from_bytes(key), "revision": at} for key, _, at in page.found]
        last = None if page.is_last else keys[-1]["key"]
        body = json_line({"revision": page.revision, "keys": keys, "after": last})
        self._turns.spend(len(body))
        return JsonAnswer(page.revision, body)


def _wanted_by(query: Query) -> _Wanted:
    return _Wanted(query.raw("prefix") or b"", query.raw("after"), limit_in(query), query.flag("values", True))


def limit_in(query: Query) -> int:
    """Return how many items a page may have. Raises ProblemError."""
    limit = query.number("limit", MAX_PAGE_KEYS)
    if not limit or limit > MAX_PAGE_KEYS:
        raise bad_request(f"limit is a number from 1 to {MAX_PAGE_KEYS}")
    return limit
