"""Health: `/-/health`, for whoever would restart the node, and `/-/ready`, for whoever sends it requests."""

from __future__ import annotations

import asyncio
from http import HTTPStatus
from typing import Final

from aiohttp import web

from pyraft.host import Group, NotServedError, RemovedError

from ..api.answers import answer_json
from ..api.asked import Asked

MAX_AGE_SECONDS: Final = 5.0
"""A node whose state may be older than that is not ready."""

_ANSWER_SECONDS: Final = 1.0
"""Load balancers do not wait for longer."""


class Health:
    """The two answers of one node."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._is_leaving = False

    def leave(self) -> None:
        """Be ready no more: the node is about to stop."""
        self._is_leaving = True

    async def alive(self, _: Asked) -> web.Response:
        """Answer. A node that cannot do even this has to be started again."""
        return answer_json({"alive": True})

    async def ready(self, _: Asked) -> web.Response:
        """Answer with 200 if requests are served here, or else with 503 and the reason."""
        reason = "this node is shutting down" if self._is_leaving else await self._problem()
        status = HTTPStatus.SERVICE_UNAVAILABLE if reason else HTTPStatus.OK
        return answer_json({"ready": not reason} | ({"reason": reason} if reason else {}), status)

    async def _problem(self) -> str:
        """Return why reads would not be served. A quorum has to have confirmed lately that the state is up to date."""
        try:
            async with asyncio.timeout(_ANSWER_SECONDS):
                await self._group.read(max_age=MAX_AGE_SECONDS)
        except TimeoutError:
            lag = self._group.status()
            if not lag.leader:
                return "no leader is known"
            return f"the state here could not be confirmed: {lag.why_waiting or 'it is behind the leader'}"
        except (NotServedError, RemovedError) as error:
            return str(error)
        return ""
