"""SnapshotWait: for how long a leader has asked its storage for a snapshot in vain.

It decides only the level of one log line, so it is no part of `CoreState`, and a replay does not depend on it.
"""

from __future__ import annotations

from typing import Final, final

from pyraft.core.types import u64

PATIENCE: Final = 10
"""Election timeouts for which a snapshot may be unavailable without a warning."""
_NEVER: Final = -1


@final
class SnapshotWait:
    """A wait ends with a snapshot, or when none was asked for during an election timeout. Times are ticks."""

    __slots__ = ("_last", "_since")

    def __init__(self) -> None:
        self._since: u64 = _NEVER
        self._last: u64 = 0

    def becomes_long(self, now: u64, election_timeout: u64) -> bool:
        """Note that the snapshot is unavailable at `now`. True once in each wait, when it has lasted `PATIENCE`."""
        if self._since == _NEVER or now - self._last > election_timeout:
            self._since = now
            self._last = now
        before: u64 = (self._last - self._since) // election_timeout
        self._last = now
        return before < PATIENCE <= (now - self._since) // election_timeout

    def end(self) -> None:
        """Note that the storage has returned a snapshot."""
        self._since = _NEVER
