"""Schedule: virtual time and the queue of future actions. It never reads the real clock.

Invariant: actions happen in the order of their times. Actions with the same time happen in the order in which they were
added.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sortedcontainers import SortedList

from rafttest.seeds import pulse

TICK: Final = 100
"""The length of one Raft tick in virtual time units, which are called moments."""

Action = Callable[[], None]


class Schedule:
    """A time-ordered queue of actions. `now` is the current virtual time."""

    def __init__(self) -> None:
        self.now = 0
        self._asked = 0
        self._queue: SortedList[tuple[int, int, Action]] = SortedList()

    def after(self, moments: int, action: Action) -> None:
        """Schedule `action` to run after `moments` units of virtual time, and at least one."""
        self._asked += 1
        self._queue.add((self.now + max(1, moments), self._asked, action))

    def step(self, until: int) -> bool:
        """Run the next action and return True. If none is due before `until`, advance to `until` and return False."""
        if not self._queue or self._queue[0][0] >= until:
            self.now = until
            return False
        self.now, _, action = self._queue.pop(0)
        pulse.beat()
        action()
        return True
