"""Handover: a leader whose disk is slow gives way, but only to nodes that are better off.

It does so once a write has taken an election timeout, if the others commit without it in half that time. Where all
disks are slow nothing is gained, and the election would need slow writes, too. An attempt holds up proposals, so each
further one waits twice as long.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from typing import Final

from pyraft import NodeLike
from pyraft.host.replica.steps import best_voter

logger = logging.getLogger("pyraft.host.handover")

_FIRST_TIMEOUTS: Final = 2
_LAST_TIMEOUTS: Final = 64
"""Election timeouts between two attempts."""
_UNFIT: Final = 10
"""After an attempt, the node should not be given leadership for so many times as long."""


class Handover:
    """Compares the disk of a leader with those of its followers."""

    def __init__(
        self, id: int, name: str, node: NodeLike, timeout: int, tick_seconds: float, is_behind: Callable[[int], bool]
    ) -> None:
        """`timeout`: the election timeout in ticks. `is_behind` tells whether a member says that it is."""
        self._is_behind = is_behind
        self._id = id
        self._name = name
        self._node = node
        self._timeout = timeout
        self._tick_seconds = tick_seconds
        self._clock = 0
        self._appended: deque[tuple[int, int]] | None = None
        """The end of the log and the clock, at ticks since the leader's disk has been busy; None while it is not."""
        self._last_index = 0
        self._others_ticks: int | None = None
        """The time that the last commit took; None if there was none. If this disk is slower, the others made it."""
        self._attempt_at = float("-inf")
        self._back_off = 0.0

    @property
    def is_unfit(self) -> bool:
        """True if this node has given way not long ago."""
        return asyncio.get_running_loop().time() < self._attempt_at + _UNFIT * self._back_off

    def stop(self) -> None:
        """Forget the measures: this node does not lead, or no write is under way."""
        self._appended = None

    def on_ticks(self, ticks: int, write_ticks: int) -> None:
        """Time passed on a leader, none of whose writes has ended for `write_ticks`."""
        self._clock += ticks
        if self._appended is None:
            self._appended, self._last_index, self._others_ticks = deque(), 0, None
        appended, status = self._appended, self._node.basic_status()
        if status.last_index > self._last_index:
            self._last_index = status.last_index
            appended.append((status.last_index, self._clock))
        committed = None
        while appended and appended[0][0] <= status.commit:
            committed = appended.popleft()
        if committed is not None:
            self._others_ticks = self._clock - committed[1]
        if write_ticks < self._timeout or self._others_ticks is None:
            return
        waiting = self._clock - appended[0][1] if appended else 0
        if 2 * max(self._others_ticks, waiting) <= write_ticks:
            self._give_way(write_ticks)

    def _give_way(self, write_ticks: int) -> None:
        now = asyncio.get_running_loop().time()
        if now < self._attempt_at + self._back_off:
            return
        status = self._node.status()
        own = status.progress[self._id].match if self._id in status.progress else 0
        target = best_voter(
            [id for id in status.progress if id != self._id and not self._is_behind(id)], status.progress
        )
        if status.commit <= own or target is None or self._node.transfer_leader(target) is not None:
            return
        timeout = self._timeout * self._tick_seconds
        is_again = now < self._attempt_at + 2 * _UNFIT * self._back_off
        self._back_off = min(2 * self._back_off, _LAST_TIMEOUTS * timeout) if is_again else _FIRST_TIMEOUTS * timeout
        self._attempt_at = now
        text = "group %s: the disk is slow: a write has taken %.1f s so far; node %d is faster, and is to lead"
        logger.warning(text, self._name, write_ticks * self._tick_seconds, target)
