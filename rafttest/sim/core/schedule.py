"""Schedule: virtual time, and the actions to come. It does not read the machine's clock.

Invariant: actions happen in the order of their times. Actions with the same time happen in the order in which they were
added.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sortedcontainers import SortedList

from rafttest.seeds import pulse

TICK: Final = 100
"""Moments in a tick of a node's clock."""

Action = Callable[[], None]


class Schedule:
    """Queue of actions; `now` is the present moment."""

    def __init__(self) -> None:
        self.now = 0
        self._asked = 0
        self._queue: SortedList[tuple[int, int, Action]] = SortedList()

    def after(self, moments: int, action: Action) -> None:
        """Do `action` so many moments later; at least one moment passes."""
        self._asked += 1
        self._queue.add((self.now + max(1, moments), self._asked, action))

    def step(self, until: int) -> bool:
        """Go to the next action and do it; False, and the time is `until`, if none is left before that."""
        if not self._queue or self._queue[0][0] >= until:
            self.now = until
            return False
        self.now, _, action = self._queue.pop(0)
        pulse.beat()
        action()
        return True
