"""Waiting for the state to change."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Concatenate, Final, ParamSpec, TypeVar

from pyraft.service.callers import Caller
from pyraft.service.parts.state import PartsState

P = ParamSpec("P")
T = TypeVar("T")

_FIRST_POLL_SECONDS: Final = 0.02
_LAST_POLL_SECONDS: Final = 0.25
_QUIET_SECONDS: Final = 5.0
"""After so long without a change, a node that waits checks that it has a leader."""


async def wait_for(
    caller: Caller,
    is_wanted: Callable[[T], bool],
    method: Callable[Concatenate[PartsState, P], T],
    *args: P.args,
    **kwargs: P.kwargs,
) -> T:
    """Return the first answer to a query that `is_wanted`. Raises as `call`.

    A client asks again and again. A node looks at its own state after each change, which may be behind the leader's.
    """
    node, pause = caller.local, _FIRST_POLL_SECONDS
    while node is None:
        await asyncio.sleep(pause)
        if is_wanted(answer := await caller.call(method, *args, **kwargs)):
            return answer
        pause = min(2 * pause, _LAST_POLL_SECONDS)
    while not is_wanted(answer := method(node.state(PartsState), *args, **kwargs)):
        try:
            async with asyncio.timeout(_QUIET_SECONDS):
                await node.changed()
        except TimeoutError:
            if not node.group.leader or node.group.is_removed:
                await node.group.read()
    return answer
