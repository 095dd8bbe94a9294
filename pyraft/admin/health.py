"""Health: `/-/health`, for whoever would restart the node, and `/-/ready`, for whoever sends it requests."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from http import HTTPStatus
from typing import Final

from aiohttp import web

from pyraft.admin.answers import answer_json
from pyraft.admin.directory import in_turns
from pyraft.host import Group, Host, NotServedError, RemovedError

_ANSWER_SECONDS: Final = 1.0
"""Load balancers do not wait for longer."""

_MOST_READS: Final = 16
"""With more groups nothing is read, since each check would wake them all; `Group.why_unfit` alone decides."""


class Health:
    """The two answers of one node, as handlers for aiohttp. A state that may be older than `max_age` seconds is not
    ready. `group`: the only one that counts. `problem`: as for `serve_admin`.
    """

    def __init__(
        self, host: Host, group: Group | None = None, *, max_age: float = 5.0, problem: Callable[[], str] = str
    ) -> None:
        self._problem = problem
        self._host = host
        self._group = group
        self._max_age = max_age
        self._is_leaving = False

    def leave(self) -> None:
        """Be ready no more: the node is about to stop."""
        self._is_leaving = True

    async def alive(self, _: object = None) -> web.Response:
        """Answer with 200 unless the host has failed. Otherwise the node has to be started again."""
        if self._host.failure.done():
            return answer_json({"alive": False, "reason": "this node has failed"}, HTTPStatus.SERVICE_UNAVAILABLE)
        return answer_json({"alive": True})

    async def ready(self, _: object = None) -> web.Response:
        """Answer with 200 if requests are served here, or else with 503 and the reason."""
        reason = await self.problem()
        status = HTTPStatus.SERVICE_UNAVAILABLE if reason else HTTPStatus.OK
        return answer_json({"ready": not reason} | ({"reason": reason} if reason else {}), status)

    async def problem(self) -> str:
        """Return why requests would not be served here; empty if they would."""
        if self._is_leaving:
            return "this node is shutting down"
        if reason := self._problem():
            return reason
        if self._group is not None:
            return await self._read(self._group)
        if self._host.failure.done():
            return "this node has failed"
        if self._host.is_draining:
            return "this node is draining"
        groups = [group for group in self._host.groups.values() if not group.is_removed]
        if not groups:
            return "this node is a member of no open group"
        if len(groups) <= _MOST_READS:
            reasons = await asyncio.gather(*map(self._read, groups))
        else:
            reasons = [group.why_unfit() async for group in in_turns(groups)]
        problems = [f"group {group.name}: {reason}" for group, reason in zip(groups, reasons, strict=True) if reason]
        return f"{problems[0]} (and {len(problems) - 1} more groups)" if len(problems) > 1 else "".join(problems)

    async def _read(self, group: Group) -> str:
        """Return why reads would not be served. A quorum has to have confirmed lately that the state is up to date."""
        try:
            async with asyncio.timeout(_ANSWER_SECONDS):
                await group.read(max_age=self._max_age)
        except TimeoutError:
            lag = group.status()
            if not lag.leader:
                return "no leader is known"
            return f"the state here could not be confirmed: {lag.why_waiting or 'it is behind the leader'}"
        except (NotServedError, RemovedError) as error:
            return str(error)
        return group.why_unfit()
