"""Detects that a leader's disk is so much slower than its followers' that it should transfer leadership.

That is the case once a write has taken an election timeout while the followers commit without it in half that time. If
all disks are slow, a transfer gains nothing, and the election would need slow writes too.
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
        """(last index, clock) samples, taken on ticks since the leader's disk became busy; None while it is idle."""
        self._last_index = 0
        self._others_ticks: int | None = None
        """Ticks that the last commit took, which measures the followers if this disk is slower; None before any
        commit.
        """

    def stop(self) -> None:
        """Discard the samples, because this node is not the leader or no write is in flight."""
        self._appended = None

    def is_slower(self, ticks: int, write_ticks: int, status: BasicStatus) -> bool:
        """Advance by `ticks`. Return True if this leader, with no write completed for `write_ticks`, should hand
        over.
        """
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
