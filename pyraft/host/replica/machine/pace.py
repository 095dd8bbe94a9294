"""Limits the number of requests in one entry, and in one call of the state machine.

A call blocks the event loop, so calls are sized by how long recent ones took. An entry is never split between calls,
because its requests share an index and states are saved and compared by index. So entries are kept small too, and a
member with a slow state machine announces a limit on requests per entry.

A call gets as many requests as recently took about 10 ms: 16 at first, and about 128 at most. After 10 ms the remaining
entries wait for another turn. With the default election timeout, a member announces a limit if it needs more than 2 ms
for a request.
"""

from __future__ import annotations

import logging
import math
from typing import Final

from pyraft.host.base.apply_queue import CALL_SECONDS

logger = logging.getLogger(__name__)

MAX_REQUESTS: Final = 128

_FIRST_REQUESTS: Final = 16
"""Requests per call until larger calls have proved to be fast."""
_MEASURABLE_SECONDS: Final = 0.002
"""Shorter calls count as taking no time, because some event loop clocks have millisecond resolution."""
_LOGGED_SECONDS: Final = 0.5
"""A call is logged as slow if it takes at least this long and at least half an election timeout."""
_ENTRY_TIMEOUTS: Final = 0.25
"""The fraction of an election timeout that this node may spend applying one entry of another member."""


class Pace:
    """Measures the speed of one state machine, and derives batch sizes from it."""

    def __init__(self, name: str, tick_seconds: float, election_ticks: int) -> None:
        self.requests = _FIRST_REQUESTS
        """Number of requests to pass to the next `apply` call."""
        self._name = name
        self._tick_seconds = tick_seconds
        self._timeout_seconds = tick_seconds * election_ticks
        self._logged = 0.0
        """Duration in seconds of the last call logged as slow. The next is logged only if it takes twice as long."""
        self._last = 0.0
        """Seconds per request in the last call."""
        self._cost = 0.0
        """Seconds per request: the lower of the last two calls, since a process pause can inflate any one call."""
        self._shortest = math.inf
        """Seconds of the shortest call, as an estimate of the fixed cost. If that is high, smaller calls do not
        help.
        """

    @property
    def is_slow(self) -> bool:
        """True if the last call took a measurable time."""
        return self._last > 0

    def note_call(self, requests: int, seconds: float) -> None:
        """Record that a call with `requests` requests took `seconds`, and adjust the batch size."""
        if seconds < _MEASURABLE_SECONDS:
            self.requests = min(max(self.requests, _FIRST_REQUESTS, 4 * requests), MAX_REQUESTS)
            self._last = self._cost = self._shortest = 0.0
            return
        before, self._last = self._last, seconds / requests
        self._shortest = min(self._shortest, seconds)
        self._cost = min(before, self._last)
        if self._cost:
            allowed = max(CALL_SECONDS, min(2 * self._shortest, self._tick_seconds))
            self.requests = max(1, min(int(allowed / self._cost), MAX_REQUESTS))
        if seconds >= max(self._timeout_seconds / 2, 2 * self._logged, _LOGGED_SECONDS):
            self._logged = seconds
            logger.warning(
                "group %s: the state machine is slow: `apply` has held the event loop for %.1f s with %d requests, and "
                "the election timeout is %g s; make requests shorter, or raise `election_ticks`",
                *(self._name, seconds, requests, self._timeout_seconds),
            )

    def level(self) -> int:
        """Return the limit on requests per entry to announce to the other members: a power of two, or 0 for none."""
        most = _ENTRY_TIMEOUTS * self._timeout_seconds / self._cost if self._cost else math.inf
        return 1 << int(math.log2(max(1.0, most))) if most < MAX_REQUESTS else 0
