"""ElectionClock: an election gets the time that slow disks need.

A candidate writes its term before it asks, and a voter its vote before it answers. If that takes longer than the
election timeout, each candidate begins again just before it has won. So while no leader is known, the core's clock
stands still during this node's own writes, and runs more slowly if they were slow, or if terms pass without a winner.
A slower clock can only delay a campaign: leases belong to leaders, whose clock is never changed.
"""

from __future__ import annotations

from typing import Final

from pyraft import NodeLike

_MOST_STRETCH: Final = 8
"""Terms without a winner make the timeout at most so many times as long."""


class ElectionClock:
    """The time of one group since it has had no leader."""

    def __init__(self, node: NodeLike, timeout: int) -> None:
        """`timeout`: the election timeout in ticks."""
        self._node = node
        self._timeout = timeout
        self._term: int | None = None
        self._terms = 0
        """Terms that have begun without a leader so far."""
        self._write_ticks = 0
        """The longest write meanwhile."""
        self._given = 0
        """Ticks that the core has got in this term."""
        self._kept = 0

    @property
    def is_slow(self) -> bool:
        """True if writes are so slow that another campaign would only cut short the one under way."""
        return self._term is not None and 4 * self._write_ticks > self._timeout

    def stop(self) -> None:
        """Forget it all: there is a leader."""
        self._term = None

    def pass_on(self, ticks: int, write_ticks: int) -> int:
        """Return how many of `ticks` the core takes. `write_ticks`: for how long a write has been under way."""
        status = self._node.basic_status()
        if status.soft_state.leader:
            return ticks
        if self._term is None or self._given > 2 * self._timeout:  # no new term: a quorum is missing, and not slow
            self._term, self._terms, self._write_ticks, self._given = status.term, 0, 0, 0
        elif status.term != self._term:
            self._term, self._terms, self._given = status.term, self._terms + 1, 0
        if write_ticks:
            self._write_ticks = max(self._write_ticks, write_ticks)
            return 0
        by_writes = min(1 + 2 * self._write_ticks // self._timeout, _MOST_STRETCH)
        by_terms = min(1 << max(0, self._terms - 1), _MOST_STRETCH)
        given, self._kept = divmod(self._kept + ticks, max(by_writes, by_terms))
        self._given += given
        return given
