"""Clock: the leader proposes steps of a fixed length, by which a state machine's `Leases` expire."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

from pyraft.blocks.holding import now
from pyraft.blocks.leading import WhileLeading
from pyraft.host import Host, HostError


class Clock(WhileLeading):
    """A listener that proposes the request `step` every `seconds`, while this node leads and `is_needed()` is true.

    Let your state machine call `Leases.step(1)` for that request. A lease of `n + spare_steps` steps then lasts at
    least `n * seconds` from when its request was sent. It may last longer, since no time counts without a leader.

    Args:
        host: The host that opens the group with this listener.
        name: The name of the group.
        step: The request. Clients must not be able to send it.
        seconds: The length of a step.
        is_needed: Returns whether any lease exists. Without one, the group can rest.
        spare_steps: How many steps the state machine adds to each lease. With none, each step also waits for the commit
            of the previous one, so a long lease ends late in proportion to its length. With one, it does not.

    Example:
        ```python
        clock = Clock(host, "locks", b"step", 1.0, lambda: bool(locks.held))
        group = await host.open_group("locks", locks, listener=clock)
        ```
    """

    def __init__(
        self, host: Host, name: str, step: bytes, seconds: float, is_needed: Callable[[], bool], spare_steps: int = 0
    ) -> None:
        super().__init__()
        self._host = host
        self._name = name
        self._step = step
        self._seconds = seconds
        self._is_needed = is_needed
        self._spare_steps = spare_steps

    async def lead(self, term: int) -> None:
        """Propose the steps. A late one still counts as one, and none is applied in another term."""
        due = now() + self._seconds
        while True:
            while (left := due - now()) > 0:
                await asyncio.sleep(max(left, 0.001))  # a timer may fire a millisecond early
            if self._is_needed():
                with suppress(HostError):
                    await self._host.groups[self._name].propose(self._step, term=term)
            due = max(due, now() - self._spare_steps * self._seconds) + self._seconds
