"""Batching: requests that come while an entry of this node is unanswered wait a moment, and share the next entry.

An entry costs messages and a sync on every member, however few requests it has. A request never waits if nothing is on
its way, or if there are enough to fill an entry.

Source: Nagle's algorithm, RFC 896, with a limit to the wait.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from pyraft.host.replica.outbox import Outbox


class Batching:
    """Decides when the unsent requests of one outbox leave."""

    __slots__ = ("_loop", "_outbox", "_seconds", "_timer", "_until", "_wake")

    def __init__(self, outbox: Outbox, seconds: float, wake: Callable[[], None]) -> None:
        """Hold requests until `seconds` after the last entry has left, at most; then call `wake`."""
        self._outbox = outbox
        self._seconds = seconds
        self._wake = wake
        self._loop = asyncio.get_running_loop()
        self._until = float("-inf")
        self._timer: asyncio.TimerHandle | None = None

    def holds(self) -> bool:
        """Return True if the unsent requests are to wait for more."""
        if not self._outbox.awaits_answer or self._outbox.fills_entry():
            return False
        left = self._until - self._loop.time()
        if left > 0 and self._timer is None:
            self._timer = self._loop.call_later(left, self._end_wait)
        return left > 0

    def note_sent(self) -> None:
        """Take note that an entry has left."""
        self.stop()
        self._until = self._loop.time() + self._seconds

    def stop(self) -> None:
        """Call `wake` no more for the requests that wait now."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _end_wait(self) -> None:
        self._timer, self._until = None, float("-inf")
        self._wake()
