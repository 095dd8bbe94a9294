"""ApplyQueue: the time that a turn has for state machines, and the order in which slow ones get it.

If each busy group applied whenever it was served, the heartbeats of the last would wait for the calls of all others. So
a group whose state machine is slow pauses applying, and goes on with its messages; they are let in one by one.
After a long call any group does so: its next requests may be slow, too, and nobody has measured them yet.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from pyraft.host.replica.pace import CALL_SECONDS

Resume = Callable[[], None]

_MOST_TURNS: Final = 4
"""Turns for messages alone between two groups that are let in, if the host never gets through with them."""


class ApplyQueue:
    """The groups of a host that wait to apply, each known by the function that lets it go on."""

    def __init__(self) -> None:
        self.seconds = 0.0
        """The time that state machines have taken in this turn."""
        self.is_busy = False
        """The last turn that applied anything took long for it."""
        self.waiting: dict[Resume, None] = {}
        self._admitted: Resume | None = None
        self._has_begun = False
        self._turns = 0
        """Turns since a group was let in, and has applied."""

    def admits(self, resume: Resume) -> bool:
        """Return True if a group may apply in this turn. If not, it pauses until `resume` is called."""
        if resume == self._admitted:
            self._has_begun = True
            return True
        self.waiting[resume] = None
        return False

    def spend(self, seconds: float) -> None:
        """Count time that a state machine has taken in this turn."""
        self.seconds += seconds

    def begin_turn(self, was_idle: bool) -> None:
        """Let the next group in once all have been served since the last. `was_idle`: the last turn has done that."""
        if self.seconds or self._has_begun:
            self.is_busy = self.seconds >= CALL_SECONDS
        self.seconds = 0.0
        self._turns = 0 if self._has_begun else self._turns + 1
        if self._has_begun or was_idle:
            self._admitted, self._has_begun = None, False
        if self.waiting and self._admitted is None and (was_idle or self._turns >= _MOST_TURNS):
            self._admitted = resume = next(iter(self.waiting))
            del self.waiting[resume]
            resume()
