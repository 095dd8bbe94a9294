"""Pace: how many requests go into one entry, and into one call of the state machine.

Nothing else happens on the event loop during a call, so calls are sized by the time that the last ones took. An entry
is never divided between calls: its requests share an index, and a state is saved and compared at an index. So entries
are kept short, too, and a member whose state machine is slow announces how many requests one may have.

A call gets as many requests as took about 10 ms before: 16 at first, and about 128 at most. After 10 ms the remaining
entries wait for another turn. A member announces a limit if it needs more than 2 ms for a request.
"""

from __future__ import annotations

import logging
import math
from typing import Final

from pyraft.host.base.apply_queue import CALL_SECONDS

logger = logging.getLogger("pyraft.host.pace")

MOST_REQUESTS: Final = 128

_FIRST_REQUESTS: Final = 16
"""The limit until larger calls have proved to be short."""
_MEASURABLE_SECONDS: Final = 0.002
"""A shorter call counts as no time: some loops have a clock of milliseconds."""
_LOGGED_SECONDS: Final = 0.5
"""A call is logged if it takes so long, and half an election timeout."""
_ENTRY_TIMEOUTS: Final = 0.25
"""The part of an election timeout that another member's entry may take here."""


class Pace:
    """The speed of one state machine."""

    def __init__(self, name: str, tick_seconds: float, election_ticks: int) -> None:
        self.requests = _FIRST_REQUESTS
        """The requests that one call should get."""
        self._name = name
        self._tick_seconds = tick_seconds
        self._timeout_seconds = tick_seconds * election_ticks
        self._logged = 0.0
        """Seconds of the last call that was logged; the next has to take twice as long."""
        self._last = 0.0
        """Seconds for a request in the last call."""
        self._cost = 0.0
        """The lesser of that and the one before it: a process can be held up in any call."""
        self._shortest = math.inf
        """Seconds of the shortest call. If each call has a high fixed cost, smaller calls would only cost more."""

    @property
    def is_slow(self) -> bool:
        """True if the last call took a time that counts."""
        return self._last > 0

    def note_call(self, requests: int, seconds: float) -> None:
        """Take the measure of a call."""
        if seconds < _MEASURABLE_SECONDS:
            self.requests = min(max(self.requests, _FIRST_REQUESTS, 4 * requests), MOST_REQUESTS)
            self._last = self._cost = self._shortest = 0.0
            return
        before, self._last = self._last, seconds / requests
        self._shortest = min(self._shortest, seconds)
        self._cost = min(before, self._last)
        if self._cost:
            allowed = max(CALL_SECONDS, min(2 * self._shortest, self._tick_seconds))
            self.requests = max(1, min(int(allowed / self._cost), MOST_REQUESTS))
        if seconds >= max(self._timeout_seconds / 2, 2 * self._logged, _LOGGED_SECONDS):
            self._logged = seconds
            logger.warning(
                "group %s: the state machine is slow: `apply` has held the event loop for %.1f s with %d requests, and "
                "the election timeout is %g s; make requests shorter, or raise `election_ticks`",
                *(self._name, seconds, requests, self._timeout_seconds),
            )

    def level(self) -> int:
        """Return the requests that entries of other members may have, a power of two; 0 for no limit of its own."""
        most = _ENTRY_TIMEOUTS * self._timeout_seconds / self._cost if self._cost else math.inf
        return 1 << int(math.log2(max(1.0, most))) if most < MOST_REQUESTS else 0
