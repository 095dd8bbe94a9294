"""`/-/overview`: the dashboard's data about this node or, with `all=true`, about every member of a group.

    browser ─> this node ─> each member's /-/overview, with the browser's own token

One node collects everything, because an operator may reach only that node, for example through a tunnel. Recent results
are cached and shared between dashboards with the same token.
"""

from __future__ import annotations

import asyncio
import json
import ssl
import time
from collections.abc import Callable, Collection, Mapping
from dataclasses import asdict
from typing import Any, Final

import aiohttp
from aiohttp import web

from pyraft import __version__
from pyraft.admin.answers import answer_json
from pyraft.admin.connector import NodeConnector, no_context, trusting_context
from pyraft.admin.directory import admin_urls
from pyraft.admin.members import describe_members, lags_of, role_of
from pyraft.admin.problems import Problem, drift_problems, group_problems, node_problems
from pyraft.host import Group, Host, NotServedError, TlsFiles
from pyraft.net.pem_files import client_context
from pyraft.util.workers import outlive

_ANSWER_SECONDS: Final = 0.8
_SHARED_SECONDS: Final = 0.5
_GROUPS_LISTED: Final = 200
_REFUSAL: Final = {"refuses_token": True}


class Overview:
    """Serves the data that the dashboard shows about this node and the other members.

    It queries each other member at that member's `HostOptions.client_address`, and verifies its certificate with the
    SSL context `trusted`. None stands for the system's CAs, which are slow to load, and so wait for the first query.
    `more` is a function that returns additional fields to report about this node.
    """

    _node_name = ""

    def __init__(
        self, host: Host, trusted: ssl.SSLContext | None, more: Callable[[], Mapping[str, object]] = dict
    ) -> None:
        self._host = host
        self._trusted = trusted
        self._more = more
        self._session: aiohttp.ClientSession | None = None
        self._answers: dict[tuple[str, str | None], tuple[float, asyncio.Task[Mapping[str, object]]]] = {}
        """A cache by group name and token: when the members were queried, and the task that collects the responses."""
        self._is_closed = False

    async def close(self) -> None:
        """Cancel the pending status requests to other members, and close the HTTP connections to those members."""
        self._is_closed = True
        for _, answer in list(self._answers.values()):
            answer.cancel()
            await asyncio.wait({answer})
        if self._session is not None:
            await self._session.close()

    async def serve(self, request: web.Request, group: Group, *, of_all: bool) -> web.Response:
        """Answer an HTTP request with the JSON status that the dashboard shows for a group.

        Args:
            request: The request to answer.
            group: The group to report on.
            of_all: If true, collect the status of every member. Otherwise report only this node's status.

        Raises:
            NotServedError: `of_all` is true, and this node is shutting down.
        """
        if not of_all:
            return answer_json(self._own(group))
        if self._is_closed:
            raise NotServedError("this node is shutting down", may_still_happen=False)
        now = time.monotonic()
        self._answers = {
            key: (at, task)
            for key, (at, task) in self._answers.items()
            if now - at <= _SHARED_SECONDS or not task.done()
        }
        token = request.headers.get("Authorization")
        if (key := (group.name, token)) not in self._answers:
            self._answers[key] = now, asyncio.create_task(self._ask_all(group, token, is_secret=request.secure))
        return answer_json(await outlive(self._answers[key][1]))

    def _own(self, group: Group) -> Mapping[str, object]:
        status = group.status()
        core, lags = status.core, lags_of(status)
        followers = {
            id: {
                "lag": lags.get(id),  # None if the follower has not responded yet
                "is_active": one.recent_active,
                "state": str(one.state).removeprefix("State"),
            }
            for id, one in core.progress.items()
            if id != core.id
        }
        return {
            "id": core.id,
            "version": __version__,
            "role": role_of(status),
            "leader": status.leader,
            "term": status.term,
            "commit": core.commit,
            "last_index": core.last_index,
            "applied": status.applied,
            "snapshot_index": status.snapshot_index,
            "why_waiting": status.why_waiting,
            "diverged": sorted(status.differing),
            "followers": followers,
            "problems": [asdict(problem) for problem in self._problems(group)],
            **self._more(),
        }

    def _problems(self, group: Group) -> list[Problem]:
        return group_problems(group)

    def _members(self, group: Group) -> list[dict[str, Any]]:
        return describe_members(self._host, group)

    async def _ask_all(self, group: Group, token: str | None, *, is_secret: bool) -> Mapping[str, Any]:
        """Query every member's overview. A token received over HTTPS is never forwarded to a plain HTTP member."""
        members, version = self._members(group), group.members.version
        headers = {"Authorization": token} if token else {}
        scheme = "https://" if token and is_secret else "http"
        others = [member for member in members if member["id"] != self._host.node]
        replies = await asyncio.gather(*(self._ask(member, headers, scheme, group.name) for member in others))
        nodes = {member["id"]: node for member, node in zip(others, replies, strict=True)}
        nodes |= {id: _hearsay(group, id) | _REFUSAL for id, node in nodes.items() if node is _REFUSAL}
        nodes[self._host.node] = self._own(group)
        return {
            "cluster": self._host.options.cluster,
            "by": self._host.node,
            "at": time.monotonic(),
            "version": version,
            "members": [member | {"node": nodes[member["id"]]} for member in members],
        }

    async def _ask(
        self, member: Mapping[str, object], headers: Mapping[str, str], scheme: str, group: str = ""
    ) -> Mapping[str, Any] | None:
        """Return a member's overview or `_REFUSAL`. None if it is silent, or its URL does not start with `scheme`."""
        if not str(member["client_url"]).lower().startswith(scheme):
            return None
        if self._session is None:
            connector = NodeConnector(self._trusted or client_context(), self._node_name)
            self._session = aiohttp.ClientSession(
                connector=connector, timeout=aiohttp.ClientTimeout(total=_ANSWER_SECONDS)
            )
        url = f"{member['client_url']}/-/overview"
        try:
            async with self._session.get(
                url, params={"group": group}, headers=headers, allow_redirects=False
            ) as answer:
                if answer.status == 401:
                    return _REFUSAL
                reply = json.loads(await answer.read()) if answer.status == 200 else None
        except Exception:  # a peer's bad response or address must not crash this node
            return None
        return reply if isinstance(reply, dict) and reply.get("id") == member["id"] else None


class AdminOverview(Overview):
    """The admin port's overview, which covers any group and queries the other members' admin ports.

    A member's port may be inaccessible, because it is on another machine's loopback or requires a certificate. That
    member is shown as this node sees it.
    """

    def __init__(
        self, host: Host, tls: TlsFiles | None, problem: Callable[[], str] = str, listed: Collection[str] = ()
    ) -> None:
        super().__init__(host, trusting_context(tls) if tls else no_context())
        self._node_name = tls.node_name if tls else ""
        self._problem = problem
        self._listed = listed

    def _problems(self, group: Group) -> list[Problem]:
        host = self._host
        return node_problems(host, self._problem()) + group_problems(group) + drift_problems(host, group, self._listed)

    def _members(self, group: Group) -> list[dict[str, Any]]:
        urls = admin_urls(group)
        return [member | {"client_url": urls.get(member["id"], "")} for member in super()._members(group)]

    async def _ask_all(self, group: Group, token: str | None, *, is_secret: bool) -> Mapping[str, Any]:
        found = await super()._ask_all(group, token, is_secret=is_secret)
        reachable = self._host.reachable()
        for member in found["members"]:
            if member["node"] is None and member["id"] in reachable:
                member["node"] = _hearsay(group, member["id"])
        groups = self._host.groups
        leaders = [one.leader for one in groups.values() if not one.is_removed]
        return {
            **found,
            "group": group.name,
            "groups": {
                "names": sorted(groups)[:_GROUPS_LISTED],
                "count": len(leaders),
                "led": leaders.count(self._host.node),
                "without_leader": leaders.count(0),
            },
        }


def _hearsay(group: Group, id: int) -> dict[str, Any]:
    """Describe a member that runs but gives no overview, as this node sees it."""
    role = "Leader" if id == group.leader else "Follower"
    seen = {"id": id, "role": role, "leader": group.leader, "term": group.term}
    return seen | {"is_hearsay": True, "diverged": [], "followers": {}}
