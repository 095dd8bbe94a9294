"""Stretches the election timeout, up to eightfold, for slow disks and long round trips.

A candidate persists its term before it asks for votes, and a voter persists its vote before it answers. If that takes
longer than the election timeout, every candidate restarts just before it would win. So while no leader is known, the
core's clock stops during this node's writes, and slows down after slow writes or terms without a winner. This can only
delay a campaign. It cannot affect a lease, because a leader's clock is never changed.

A new leader's first responses take as long as its votes did. It must not step down for lack of a quorum before then.
"""

from __future__ import annotations

from typing import Final

from pyraft import NodeLike

_MAX_STRETCH: Final = 8
"""Maximum factor by which the election timeout is stretched."""
_LONGEST_PRE_VOTE: Final = 8
"""Maximum duration of a pre-vote, in unstretched election timeouts. A term without a winner lasts up to two stretched
timeouts plus a pre-vote. If it lasts longer, the quorum is missing rather than slow.
"""


class ElectionClock:
    """Scales the ticks of one group while it has no leader."""

    def __init__(self, node: NodeLike, timeout: int) -> None:
        """Set up the clock. `timeout` is the election timeout in ticks."""
        self._node = node
        self._timeout = timeout
        self._term: int | None = None
        self._terms = 0
        """Number of terms that have begun since the leader was lost."""
        self._write_ticks = 0
        """Ticks taken by the longest write since the leader was lost."""
        self._given = 0
        """Ticks passed to the core in this term."""
        self._kept = 0
        self._stretch = 1
        self._term_ticks = 0
        """Real ticks elapsed in this term."""
        self._grace = 0

    @property
    def is_slow(self) -> bool:
        """True if writes are so slow that a new campaign would only abort the current one."""
        return self._term is not None and 4 * self._write_ticks > self._timeout

    def stop(self) -> None:
        """Stop scaling, because a leader is known. After a slow election, start a grace period."""
        is_slow = self._term == self._node.basic_status().term and self._term_ticks > self._timeout // 2
        self._grace = min(2 * self._term_ticks, _MAX_STRETCH * self._timeout) if is_slow else 0
        self._term = None

    def expects_answers(self, ticks: int) -> bool:
        """On a new leader, count `ticks` and return True while the first responses may still be in flight."""
        self._grace = max(0, self._grace - ticks)
        return self._grace > 0

    def pass_on(self, ticks: int, write_ticks: int) -> int:
        """Return how many of `ticks` to pass to the core. `write_ticks` is how long a write has been in flight."""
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
        by_writes = min(1 + 2 * self._write_ticks // self._timeout, _MAX_STRETCH)
        by_terms = min(1 << max(0, self._terms - 1), _MAX_STRETCH)
        self._stretch = max(by_writes, by_terms)
        given, self._kept = divmod(self._kept + ticks, self._stretch)
        self._given += given
        return given
