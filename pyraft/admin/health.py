"""The liveness probe `/-/health`, for supervisors, and the readiness probe `/-/ready`, for load balancers."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from http import HTTPStatus
from typing import Final

from aiohttp import web

from pyraft.admin.answers import answer_json
from pyraft.admin.directory import in_turns
from pyraft.admin.problems import group_problems, node_problems
from pyraft.host import Group, Host, NotServedError, RemovedError

_ANSWER_SECONDS: Final = 1.0
"""Timeout of the readiness probe's read, in seconds. Load balancers do not wait longer."""

_MAX_READS: Final = 16
"""The most groups for which the readiness probe does a read.

With more groups it checks only the known problems, because every probe would otherwise wake all groups.
"""

_MAX_COUNTED: Final = 100
"""The probe stops counting unready groups beyond this number: a host starting thousands has no time to check all."""


class Health:
    """The liveness and readiness probes of a node, as handlers for your own aiohttp server.

    The node is not ready if its state may be more than `max_age` seconds out of date. If you pass `group`, only that
    group is checked. `problem` is a function that returns why your application cannot serve, or an empty string if it
    can.

    Example:
        ```python
        health = Health(host)
        app.router.add_get("/-/health", health.alive)
        app.router.add_get("/-/ready", health.ready)
        ```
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
        """Make the readiness probe fail from now on. Call this method when the node is about to stop."""
        self._is_leaving = True

    async def alive(self, _: object = None) -> web.Response:
        """Answer a liveness probe with HTTP 200, or with 503 if the host has failed and must be restarted."""
        if self._host.failure.done():
            return answer_json({"alive": False, "reason": "this node has failed"}, HTTPStatus.SERVICE_UNAVAILABLE)
        return answer_json({"alive": True})

    async def ready(self, _: object = None) -> web.Response:
        """Answer a readiness probe with HTTP 200 if this node can serve requests, or else with 503 and the reason."""
        reason = await self.problem()
        status = HTTPStatus.SERVICE_UNAVAILABLE if reason else HTTPStatus.OK
        return answer_json({"ready": not reason} | ({"reason": reason} if reason else {}), status)

    async def problem(self) -> str:
        """Return the reason why this node cannot serve requests, or an empty string if the node is ready."""
        if self._is_leaving:
            return "this node is shutting down"
        if self._group is not None:
            return self._problem() or await _why_not_serving(self._group, self._max_age)
        for problem in node_problems(self._host, self._problem()):
            if problem.bars_serving:
                # Probes are unauthenticated, so do not reveal the error.
                return "this node has failed" if problem.code == "failed" else problem.text
        groups = [group for group in self._host.groups.values() if not group.is_removed]
        if len(groups) > _MAX_READS:
            return await _problem_of_many(groups)
        reasons = await asyncio.gather(*(_why_not_serving(group, self._max_age) for group in groups))
        problems = [f"group {group.name}: {reason}" for group, reason in zip(groups, reasons, strict=True) if reason]
        return _summary(problems)


async def _problem_of_many(groups: list[Group]) -> str:
    problems: list[str] = []
    async for group in in_turns(groups):
        if reason := _first_problem(group):
            problems.append(f"group {group.name}: {reason}")
        if len(problems) > _MAX_COUNTED:
            return f"{problems[0]} (and at least {_MAX_COUNTED} more groups)"
    return _summary(problems)


def _summary(problems: list[str]) -> str:
    return f"{problems[0]} (and {len(problems) - 1} more groups)" if len(problems) > 1 else "".join(problems)


def _first_problem(group: Group) -> str:
    return next((problem.text for problem in group_problems(group) if problem.bars_serving), "")


async def _why_not_serving(group: Group, max_age: float) -> str:
    """Return the first problem that keeps the group from serving, or an empty string.

    A read is tried first. It tells this member how far ahead the leader is, and it fails as soon as the quorum is lost,
    which `group_problems` reports only after a timeout.
    """
    unconfirmed = ""
    try:
        async with asyncio.timeout(_ANSWER_SECONDS):
            await group.read(max_age=max_age)
    except TimeoutError:
        unconfirmed = (
            f"the state here could not be confirmed: {group.status().why_waiting or 'it is behind the leader'}"
        )
    except (NotServedError, RemovedError) as error:
        unconfirmed = str(error)
    return _first_problem(group) or unconfirmed
