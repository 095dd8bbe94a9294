"""Checks that no safeguard takes replicas with the correct state out of service (T12 and T13)."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from pyraft.admin.problems import group_problems
from tests.simulators.deployment import admin
from tests.simulators.deployment.checker import has_quorum
from tests.simulators.deployment.operator import Site
from tests.simulators.deployment.options import TICK_SECONDS
from tests.simulators.deployment.repair import explain

_LOOK_SECONDS: Final = 3 * TICK_SECONDS
_READY_SECONDS: Final = 15.0


async def holds_within(seconds: float, condition: Callable[[], Awaitable[bool]]) -> bool:
    """Poll `condition`. Return True as soon as it holds, or False after `seconds`."""
    clock = asyncio.get_running_loop().time
    end = clock() + seconds
    while not await condition():
        if clock() >= end:
            return False
        await asyncio.sleep(_LOOK_SECONDS)
    return True


async def watch_problems(site: Site) -> None:
    """Pass each replica's problems to the checker periodically, until cancelled. This sends no messages."""
    while True:
        await asyncio.sleep(_LOOK_SECONDS)
        for replica in site.cluster.all:
            if replica.is_up:
                site.checker.see_problems(replica, group_problems(replica.node.group))


async def expect_one_ready(site: Site) -> None:
    """Check that at least one correct replica becomes ready (T12), unless no cluster has a quorum of volumes.

    Call this with all replicas up and no fault or mistake left.
    """

    async def is_one_ready() -> bool:
        right = [one for one in site.cluster.all if one.id not in site.checker.wrong]
        return "" in await asyncio.gather(*map(admin.probe, right))

    if await holds_within(_READY_SECONDS, is_one_ready):
        return
    if any(has_quorum(site.cluster, one.cluster_id) for one in site.cluster.all):
        await explain(site)
        site.checker.report("T12", "a quorum of right replicas runs, and none is ready")
