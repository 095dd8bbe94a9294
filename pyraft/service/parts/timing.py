"""Timing: the leader's steps of time, and durations as the log has them."""

from __future__ import annotations

import asyncio
import math
from contextlib import suppress
from typing import Final

from pyraft.blocks import now
from pyraft.host import HostError
from pyraft.service.callers import LocalNode
from pyraft.service.parts.state import MAX_SECONDS, PartsState

_SHORTEST_STEP: Final = 100
_LONGEST_STEP: Final = 60_000
"""Milliseconds between steps while there is a lease. A restart of all nodes forgets the time since the last step."""
_FIRST_POLL_SECONDS: Final = 0.02


def milliseconds(name: str, seconds: float, least: float = 0.001) -> int:
    """Return the argument `name` as the log has it, rounded up. Raises TypeError, ValueError."""
    if isinstance(seconds, bool) or not isinstance(seconds, int | float):
        raise TypeError(f"expected {name} as a number of seconds, got {type(seconds).__name__}")
    if not least <= seconds <= MAX_SECONDS:
        raise ValueError(f"expected {name} from {least} seconds to 100 years, got {seconds}")
    return math.ceil(seconds * 1000)


async def keep_time(node: LocalNode, term: int) -> None:
    """Propose a step whenever a lease is to begin or to end. Without a lease nothing is proposed.

    A step counts from when this node applied the one before, as leader or not, so an election loses no time.
    """
    while True:
        state = node.state(PartsState)
        elapsed = max(0, int((now() - state.stepped_at) * 1000))
        due = state.leases.next_step()
        left = None if due is None else min(max(due, _SHORTEST_STEP), _LONGEST_STEP) - elapsed
        if left is not None and left <= 0:
            try:
                await node.call_in_term(term, PartsState.step, state.leases.steps, elapsed)
            except HostError:
                await asyncio.sleep(_SHORTEST_STEP / 1000)
            continue
        with suppress(TimeoutError):
            async with asyncio.timeout(None if left is None else (left + 1) / 1000):
                await node.changed()
                await asyncio.sleep(_FIRST_POLL_SECONDS)  # a busy group does not wake this task for each request
