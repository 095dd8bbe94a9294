"""ApplyQueue: budgets the time for state machines in each turn (scheduler pass), and queues the slow ones.

If each busy group applied whenever it was served, the last group's heartbeats would wait for all other groups' `apply`
calls. So a group with a slow state machine pauses applying but keeps handling messages, and paused groups are admitted
one at a time. Any group pauses after a long call, since its next requests are unmeasured and may be slow too.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

Resume = Callable[[], None]

CALL_SECONDS: Final = 0.01
"""The target duration of an `apply` call. Once a turn has spent this long applying, the rest waits for a later turn."""

_MAX_TURNS: Final = 4
"""If the host is never idle, admit the next waiting group after this many turns that only handle messages."""
_ABSENT_TURNS: Final = 16
"""After this many turns, admit the next group even if the last one has not applied: it may be closed or idle."""


class ApplyQueue:
    """The groups of a host that wait to apply, each identified by its `resume` callback."""

    def __init__(self) -> None:
        self.seconds = 0.0
        """The seconds that state machines have used in this turn."""
        self.is_busy = False
        """True if the last turn that applied anything spent at least CALL_SECONDS on it."""
        self.waiting: dict[Resume, None] = {}
        self._admitted: dict[Resume, bool] = {}
        """The admitted groups, each with whether it has begun to apply."""
        self._turns = 0
        """The number of turns since a group was admitted, or an admitted group applied."""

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
        """Start a turn, and admit the next waiting group if it is due. `was_idle`: the last turn served all groups."""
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
        if self.waiting and (was_idle or self._turns >= (_ABSENT_TURNS if self._admitted else _MAX_TURNS)):
            resume = next(iter(self.waiting))
            del self.waiting[resume]
            self._admitted[resume], self._turns = False, 0
            resume()
