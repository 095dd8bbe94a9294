"""SlowDisk: whether a leader's disk is so much slower than the others' that it should give way.

That is so once a write has taken an election timeout, if the others commit without it in half that time. Where all
disks are slow nothing is gained, and the election would need slow writes, too.
"""

from __future__ import annotations

from collections import deque

from pyraft import BasicStatus


class SlowDisk:
    """Compares the disk of a leader with those of its followers. `timeout`: the election timeout in ticks."""

    __slots__ = ("_appended", "_clock", "_last_index", "_others_ticks", "_timeout")

    def __init__(self, timeout: int) -> None:
        self._timeout = timeout
        self._clock = 0
        self._appended: deque[tuple[int, int]] | None = None
        """The end of the log and the clock, at ticks since the leader's disk has been busy; None while it is not."""
        self._last_index = 0
        self._others_ticks: int | None = None
        """The time that the last commit took; None if there was none. If this disk is slower, the others made it."""

    def stop(self) -> None:
        """Forget the measures: this node does not lead, or no write is in flight."""
        self._appended = None

    def is_slower(self, ticks: int, write_ticks: int, status: BasicStatus) -> bool:
        """Count ticks on a leader none of whose writes has ended for `write_ticks`; return True if it should go."""
        self._clock += ticks
        if self._appended is None:
            self._appended, self._last_index, self._others_ticks = deque(), 0, None
        appended = self._appended
        if status.last_index > self._last_index:
            self._last_index = status.last_index
            appended.append((status.last_index, self._clock))
        committed = None
        while appended and appended[0][0] <= status.commit:
            committed = appended.popleft()
        if committed is not None:
            self._others_ticks = self._clock - committed[1]
        if write_ticks < self._timeout or self._others_ticks is None:
            return False
        waiting = self._clock - appended[0][1] if appended else 0
        return 2 * max(self._others_ticks, waiting) <= write_ticks
