"""Slowness: what is slow for a whole host, and the lines of the log that say so: its disk, a link, its event loop.

A slow state machine and refused requests belong to a group (`pyraft.host.replica.machine.pace`, `requests.overload`).
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from pyraft.host.base.figures import Figures
from pyraft.host.net.quiet_log import QuietLog

logger = logging.getLogger("pyraft.host.slowness")

_SECONDS: Final = 1.0
"""A frame that takes so long is logged, and so is an event loop that is held up for so long."""
_SYNC_SECONDS: Final = 0.5
_SYNCS: Final = 3
"""So many syncs in a row are logged if each takes so long."""
_PAUSE_TICKS: Final = 5
"""A frame of which nothing has come for so long is not arriving: its sender may be dead."""


class Slowness:
    """Looks at the host once a tick."""

    def __init__(self, tick_seconds: float, figures: Figures, arriving: Callable[[float], dict[int, float]]) -> None:
        """`arriving` is `Transport.arriving`."""
        self.congested: list[int] = []
        """The nodes whose frames have been arriving for a whole tick, so that their heartbeats may be late."""
        self._tick_seconds = tick_seconds
        self._figures = figures
        self._arriving = arriving
        self._log = QuietLog(logger)
        self._syncs = (0, 0)
        """Their number and their microseconds, at the last tick."""
        self._slow_syncs = 0

    def on_ticks(self, ticks: int) -> None:
        """Time passed: so many ticks at once."""
        if (ticks - 1) * self._tick_seconds >= _SECONDS:
            why = "something blocks it, or the processor is overloaded"
            self._log.warn(0, f"the event loop was blocked for more than {_SECONDS:g} s, and sent no heartbeats: {why}")
        arriving = self._arriving(_PAUSE_TICKS * self._tick_seconds)
        self.congested = sorted(id for id, seconds in arriving.items() if seconds >= self._tick_seconds)
        for id in self.congested:
            if arriving[id] >= _SECONDS + (ticks - 1) * self._tick_seconds:
                self._log.warn(id, f"the link from node {id} is slow: it has been full for more than {_SECONDS:g} s")
        self._look_at_disk()

    def _look_at_disk(self) -> None:
        before, self._syncs = self._syncs, (self._figures.log_syncs, self._figures.log_sync_microseconds)
        syncs, seconds = self._syncs[0] - before[0], (self._syncs[1] - before[1]) / 1_000_000
        if syncs:
            self._slow_syncs = self._slow_syncs + syncs if seconds >= syncs * _SYNC_SECONDS else 0
            if self._slow_syncs >= _SYNCS:
                self._log.warn(0, f"the disk is slow: syncs of the log take more than {_SYNC_SECONDS:g} s each")
