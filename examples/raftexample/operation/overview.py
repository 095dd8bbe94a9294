"""Overview: `/-/overview`, what the dashboard shows of this node; with `all=true`, of every member.

    browser ─> this node ─> each member's /-/overview, with the browser's own token

One node is enough to see all: an operator may reach it alone, through a tunnel. Dashboards share what was asked lately.
"""

from __future__ import annotations

import asyncio
import json
import ssl
import time
from collections.abc import Mapping
from typing import Any, Final

import aiohttp
from aiohttp import web

import pyraft
from pyraft.host import Group, Host, NotServedError
from pyraft.host.support import outlive

from ..api.answers import answer_json
from ..api.asked import Asked
from ..api.members import MembersApi
from ..store import Store
from .traffic import Traffic

_ANSWER_SECONDS: Final = 0.8
_SHARED_SECONDS: Final = 0.5


class Overview:
    """The view of one node, and of the others by way of it. `trusted`: judges their certificates."""

    def __init__(self, host: Host, group: Group, store: Store, traffic: Traffic, trusted: ssl.SSLContext) -> None:
        self._host = host
        self._group = group
        self._store = store
        self._traffic = traffic
        self._members = MembersApi(host, group)
        self._trusted = trusted
        self._session: aiohttp.ClientSession | None = None
        self._asked_at = float("-inf")
        self._answer: asyncio.Task[Mapping[str, object]] | None = None
        self._is_closed = False

    async def close(self) -> None:
        """Ask nobody any more."""
        self._is_closed = True
        if self._answer is not None:
            self._answer.cancel()
            await asyncio.wait({self._answer})
        if self._session is not None:
            await self._session.close()

    async def serve(self, asked: Asked) -> web.Response:
        """Answer with this node's view of itself, or with that of every member."""
        if not asked.flag("all", False):
            return answer_json(self._own())
        if self._is_closed:
            raise NotServedError("this node is shutting down", may_still_happen=False)
        now = time.monotonic()
        if self._answer is None or now - self._asked_at > _SHARED_SECONDS:
            self._asked_at = now
            token = asked.request.headers.get("Authorization")
            self._answer = asyncio.create_task(self._ask_all(token, is_secret=asked.request.secure))
        return answer_json(await outlive(self._answer))

    def _own(self) -> Mapping[str, object]:
        status = self._group.status()
        core = status.core
        followers = {
            id: {
                "lag": max(0, core.last_index - one.match) if one.match else None,  # None: it has not answered yet
                "is_active": one.recent_active,
                "state": str(one.state).removeprefix("State"),
            }
            for id, one in core.progress.items()
            if id != core.id
        }
        return {
            "id": core.id,
            "version": pyraft.__version__,
            "role": "Removed" if status.is_removed else str(core.soft_state.role).removeprefix("State"),
            "leader": status.leader,
            "term": status.term,
            "commit": core.commit,
            "last_index": core.last_index,
            "applied": status.applied,
            "snapshot_index": status.snapshot_index,
            "keys": len(self._store),
            "bytes": self._store.size,
            "limit_bytes": self._store.max_bytes,
            "why_waiting": status.why_waiting,
            "diverged": sorted(status.differing),
            "followers": followers,
            "traffic": self._traffic.summary(),
        }

    async def _ask_all(self, token: str | None, *, is_secret: bool) -> Mapping[str, object]:
        """Ask every member; a token that has come here by https goes to none that is at http."""
        members = self._members.all()
        headers = {"Authorization": token} if token else {}
        scheme = "https://" if token and is_secret else "http"
        said = await asyncio.gather(*(self._ask(member, headers, scheme) for member in members))
        return {
            "cluster": self._host.options.cluster,
            "by": self._host.node,
            "at": time.monotonic(),
            "version": self._group.members.version,
            "members": [member | {"node": node} for member, node in zip(members, said, strict=True)],
        }

    async def _ask(
        self, member: Mapping[str, object], headers: Mapping[str, str], scheme: str
    ) -> Mapping[str, Any] | None:
        """Return what a member says of itself; None if it does not answer, or its URL does not begin with `scheme`."""
        if member["id"] == self._host.node:
            return self._own()
        if not str(member["client_url"]).lower().startswith(scheme):
            return None
        if self._session is None:
            self._session = aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=_ANSWER_SECONDS))
        url = f"{member['client_url']}/-/overview"
        try:
            async with self._session.get(url, headers=headers, ssl=self._trusted, allow_redirects=False) as response:
                said = json.loads(await response.read()) if response.status == 200 else None
        except Exception:  # whatever another node says, of itself or of its address, must not end this one
            return None
        return said if isinstance(said, dict) and said.get("id") == member["id"] else None
