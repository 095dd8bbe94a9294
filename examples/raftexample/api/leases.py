"""Handlers for leases: `/-/leases` grants one or lists them, and `/-/leases/ID` renews, shows or revokes it.

The answer to a grant or a renewal has the header `Pyraft-Origin`. A recovery changes it, and so tells a holder that its
lease may have lost keys.
"""

from __future__ import annotations

import re
import secrets
from collections.abc import Callable, Mapping
from functools import partial
from itertools import islice
from typing import Final

from aiohttp import web

from pyraft.host import Group, Host, NotServedError

from ..json_bytes import from_bytes
from ..store import Store, formats
from ..store.commands import results_in
from ..store.leases import MAX_ID, MAX_TTL, Action, LeaseTable, lease_command
from .answers import JsonAnswer, bad_request, json_line
from .asked import Asked
from .conditions import has_conditions
from .pages import limit_in
from .transactions import answer_revision
from .turns import Turns
from .writes import Answer, Write, Writes, client_number, no_lease

FAST_PATH: Final = re.compile(r"/-/leases(?:\?ttl=([0-9]{1,9})|/([0-9]{1,16}))")
"""The targets of a POST that `LeasesApi.begin` serves."""


class LeasesApi:
    """Serves leases on one member of the store's Raft group."""

    def __init__(self, host: Host, group: Group, store: Store, writes: Writes) -> None:
        self._host = host
        self._group = group
        self._store = store
        self._writes = writes
        self._turns = Turns()

    async def grant(self, asked: Asked) -> web.Response:
        """Begin a lease."""
        asked.check_parameters("ttl", "forward")
        return await self._write(asked, _grant(asked.number("ttl"), asked.request.headers, self._answer))

    async def renew(self, asked: Asked, id: int) -> web.Response:
        """Start the time of a lease anew."""
        return await self._write(asked, _renewal(id, self._answer))

    async def revoke(self, asked: Asked, id: int) -> web.Response:
        """End a lease, and delete its keys."""
        client = client_number(asked.request.headers)
        write = Write(lease_command(Action.REVOKE, id), client, answer_revision, cost=partial(self._cost_of_end, id))
        return await self._write(asked, write)

    def _cost_of_end(self, id: int) -> tuple[int, int]:
        lease = self._store.leases.by_id.get(id)
        return 0, len(lease.keys) if lease is not None else 0

    async def show(self, asked: Asked, id: int) -> web.Response:
        """Return a lease's time to live, the time that it has left, and its keys."""
        await self._group.read(forward=asked.flag("forward", True))
        await self._writes.require(asked, formats.LEASES)
        return await self._turns.run(partial(self._shown, id))

    def _shown(self, id: int) -> web.Response:
        leases = self._store.leases
        if (lease := leases.by_id.get(id)) is None:
            raise no_lease()
        keys = [from_bytes(key) for key in sorted(lease.keys)]
        return self._response(_described(leases, id) | {"keys": keys})

    async def page(self, asked: Asked) -> web.Response:
        """Return the next leases in the order of their ids, each as in `show`, but without its keys."""
        asked.check_parameters("after", "limit", "forward")
        after, limit = asked.number("after") or 0, limit_in(asked)
        await self._group.read(forward=asked.flag("forward", True))
        return await self._turns.run(partial(self._page, after, limit))

    def _page(self, after: int, limit: int) -> web.Response:
        leases = self._store.leases
        ids = list(islice(leases.ids.irange(after + 1), limit + 1))
        found = [_described(leases, id) for id in ids[:limit]]
        return self._response({"leases": found, "after": ids[limit - 1] if len(ids) > limit else None})

    def _response(self, document: dict[str, object]) -> web.Response:
        body = json_line(document)
        self._turns.spend(len(body))
        return JsonAnswer(self._store.revision, body).response()

    def begin(self, target: str, headers: Mapping[str, str], answer: Answer) -> None:
        """Start a grant or a renewal without aiohttp, or raise if it must go through that."""
        found = FAST_PATH.fullmatch(target)
        if found is None or self._store.format < formats.LEASES or has_conditions(headers):
            raise NotServedError("this request needs an explanation", may_still_happen=False)
        write = _renewal(int(found[2]), self._answer) if found[2] else _grant(int(found[1]), headers, self._answer)
        self._writes.begin(write, answer)

    async def _write(self, asked: Asked, write: Write) -> web.Response:
        await self._writes.require(asked, formats.LEASES)
        return await self._writes.answer(asked, write)

    def _answer(self, revision: int, reply: bytes, status: int = 200) -> JsonAnswer:
        """Return the response to a grant or a renewal."""
        (result,) = results_in(reply)
        answer = _LeaseAnswer(revision, b'{"lease": %d, "ttl": %d}\n' % (result.lease, result.revision), status)
        answer.origin = f"{self._host.cluster_id}-{self._host.founding_of(self._group.name):x}"
        return answer


class _LeaseAnswer(JsonAnswer):
    __slots__ = ("origin",)

    origin: str

    def response(self) -> web.Response:
        response = super().response()
        response.headers["Pyraft-Origin"] = self.origin
        return response

    def head(self) -> str:
        return f"{super().head()}Pyraft-Origin: {self.origin}\r\n"


def _described(leases: LeaseTable, id: int) -> dict[str, object]:
    return {"lease": id, "ttl": leases.by_id[id].ttl, "left": leases.seconds_left(id)}


def _grant(ttl: int | None, headers: Mapping[str, str], respond: Callable[..., JsonAnswer]) -> Write:
    """Return a grant. Its id is random, so that a restored store does not reuse one that it gave after its backup."""
    if ttl is None or not 0 < ttl <= MAX_TTL:
        raise bad_request(f"expected ttl=SECONDS, a whole number from 1 to {MAX_TTL}")
    command = lease_command(Action.GRANT, 1 + secrets.randbelow(MAX_ID), ttl)
    return Write(command, client_number(headers), partial(respond, status=201), lease_command(Action.GRANT, ttl=ttl))


def _renewal(id: int, respond: Callable[..., JsonAnswer]) -> Write:
    """Return a renewal. It has no number, since a retry that got the first answer would not renew."""
    return Write(lease_command(Action.RENEW, id), None, respond)
