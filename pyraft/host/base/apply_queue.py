"""ApplyQueue: the time that a turn has for state machines, and the order in which slow ones get it.

If each busy group applied whenever it was served, the heartbeats of the last would wait for the calls of all others. So
a group whose state machine is slow pauses applying, and goes on with its messages; they are let in one by one.
After a long call any group does so: its next requests may be slow, too, and nobody has measured them yet.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

Resume = Callable[[], None]

CALL_SECONDS: Final = 0.01
"""The time that a call should take. Once applying has taken so long, the rest waits for another turn."""

_MOST_TURNS: Final = 4
"""Turns for messages alone between two groups that are let in, if the host never gets through with them."""
_ABSENT_TURNS: Final = 16
"""After so many, the next is let in although the last has not come: it may be closed, or need no turn any more."""


class ApplyQueue:
    """The groups of a host that wait to apply, each known by the function that lets it go on."""

    def __init__(self) -> None:
        self.seconds = 0.0
        """The time that state machines have taken in this turn."""
        self.is_busy = False
        """The last turn that applied anything took long for it."""
        self.waiting: dict[Resume, None] = {}
        self._admitted: dict[Resume, bool] = {}
        """Those that were let in, and whether they have begun to apply."""
        self._turns = 0
        """Turns since a group was let in, or has applied."""

    def admits(self, resume: Resume) -> bool:
        """Return True if a group may apply in this turn. If not, it pauses until `resume` is called."""
        if resume in self._admitted:
            self._admitted[resume] = True
            return True
        self.waiting[resume] = None
        return False

    def spend(self, seconds: float) -> None:
        """Count time that a state machine has taken in this turn."""
        self.seconds += seconds

    def begin_turn(self, was_idle: bool) -> None:
        """Let the next group in once all have been served since the last. `was_idle`: the last turn has done that."""
        if not (self.seconds or self._admitted or self.waiting):
            self._turns += 1
            return
        has_begun = any(self._admitted.values())
        if self.seconds or has_begun:
            self.is_busy = self.seconds >= CALL_SECONDS
        self.seconds = 0.0
        self._turns = 0 if has_begun else self._turns + 1
        if self._admitted:
            self._admitted = {one: False for one, begun in self._admitted.items() if not (begun or was_idle)}
        if self.waiting and (was_idle or self._turns >= (_ABSENT_TURNS if self._admitted else _MOST_TURNS)):
            resume = next(iter(self.waiting))
            del self.waiting[resume]
            self._admitted[resume], self._turns = False, 0
            resume()
