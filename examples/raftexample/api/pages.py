"""Pages of keys: `/-/keys` lists the keys with a prefix, in order."""

from __future__ import annotations

import re
from functools import partial
from typing import Final, NamedTuple

from aiohttp import web

from pyraft.host import Group, NotServedError

from ..json_bytes import from_bytes
from ..store import Store
from .answers import JsonAnswer, bad_request, json_line
from .asked import Asked, Query
from .writes import Answer, answer_read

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

    async def serve(self, asked: Asked) -> web.Response:
        """Return the next page of keys."""
        wanted = _wanted_by(asked)
        await self._group.read(max_age=asked.max_age, forward=asked.flag("forward", True))
        return self._page(wanted).response()

    def begin(self, target: str, answer: Answer) -> None:
        """Start a linearizable read of a short page without aiohttp, or raise if it must go through that."""
        query = Query(target.partition("?")[2])
        query.check_parameters("prefix", "after", "limit", "values")
        wanted = _wanted_by(query)
        if wanted.limit > _SHORT_PAGE_KEYS:
            raise NotServedError("this page may be long", may_still_happen=False)
        self._group.begin_read().add_done_callback(partial(answer_read, partial(self._page, wanted), answer))

    def _page(self, wanted: _Wanted) -> JsonAnswer:
        page = self._store.scan(wanted.prefix, wanted.after, wanted.limit, MAX_PAGE_BYTES, wanted.has_values)
        if wanted.has_values:
            keys = [{"key": from_bytes(key), "revision": at, "value": from_bytes(data)} for key, data, at in page.found]
        else:
            keys = [{"key": from_bytes(key), "revision": at} for key, _, at in page.found]
        last = None if page.is_last else keys[-1]["key"]
        return JsonAnswer(page.revision, json_line({"revision": page.revision, "keys": keys, "after": last}))


def _wanted_by(query: Query) -> _Wanted:
    limit = query.number("limit", MAX_PAGE_KEYS)
    if not limit or limit > MAX_PAGE_KEYS:
        raise bad_request(f"limit is a number from 1 to {MAX_PAGE_KEYS}")
    return _Wanted(query.raw("prefix") or b"", query.raw("after"), limit, query.flag("values", True))
