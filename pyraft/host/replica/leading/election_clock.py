"""ElectionClock: an election gets the time that slow disks and long round trips need.

A candidate writes its term before it asks, and a voter its vote before it answers. If that takes longer than the
election timeout, each candidate begins again just before it has won. So while no leader is known, the core's clock
stands still during this node's own writes, and runs more slowly if they were slow, or if terms pass without a winner.
A slower clock can only delay a campaign: leases belong to leaders, whose clock is never changed.

The first answers to a new leader take as long as its votes did. It is not to step down for lack of a quorum before.

The election timeout grows at most eightfold.
"""

from __future__ import annotations

from typing import Final

from pyraft import NodeLike

_MOST_STRETCH: Final = 8
"""Terms without a winner make the timeout at most so many times as long."""
_LONGEST_PRE_VOTE: Final = 8
"""A term without a winner lasts up to two timeouts of the slower clock, and then as long as a pre-vote. If that takes
more than so many plain timeouts, a quorum is missing, and not slow."""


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
        self._stretch = 1
        self._term_ticks = 0
        """Ticks that have passed in this term."""
        self._grace = 0

    @property
    def is_slow(self) -> bool:
        """True if writes are so slow that another campaign would only cut short the one under way."""
        return self._term is not None and 4 * self._write_ticks > self._timeout

    def stop(self) -> None:
        """Forget it all: there is a leader."""
        is_slow = self._term == self._node.basic_status().term and self._term_ticks > self._timeout // 2
        self._grace = min(2 * self._term_ticks, _MOST_STRETCH * self._timeout) if is_slow else 0
        self._term = None

    def expects_answers(self, ticks: int) -> bool:
        """On the leader: count ticks; return True while its first answers may still be on their way."""
        self._grace = max(0, self._grace - ticks)
        return self._grace > 0

    def pass_on(self, ticks: int, write_ticks: int) -> int:
        """Return how many of `ticks` the core takes. `write_ticks`: for how long a write has been under way."""
        status = self._node.basic_status()
        if status.soft_state.leader:
            return ticks
        self._term_ticks = self._term_ticks + ticks if status.term == self._term else 0
        if self._term is None or self._given > (2 + _LONGEST_PRE_VOTE // self._stretch) * self._timeout:
            self._term, self._terms, self._write_ticks, self._given = status.term, 0, 0, 0
        elif status.term != self._term:
            self._term, self._terms, self._given = status.term, self._terms + 1, 0
        if write_ticks:
            self._write_ticks = max(self._write_ticks, write_ticks)
            return 0
        by_writes = min(1 + 2 * self._write_ticks // self._timeout, _MOST_STRETCH)
        by_terms = min(1 << max(0, self._terms - 1), _MOST_STRETCH)
        self._stretch = max(by_writes, by_terms)
        given, self._kept = divmod(self._kept + ticks, self._stretch)
        self._given += given
        return given
