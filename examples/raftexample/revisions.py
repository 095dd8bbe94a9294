"""Chooses the revision at which a store resumes after a restore or a recovery."""

from __future__ import annotations

from time import time_ns
from typing import Final

_EARLIEST_CLOCK: Final = 10**15
_LATEST_CLOCK: Final = 8 * 10**15
"""Bounds of a plausible clock in microseconds: the years 2001 and 2223. JSON holds this range exactly."""
_MIN_SKIPPED: Final = 10**9
_MAX_ADDED: Final = 10**12


def revision_beyond(known: int) -> int:
    """Return a revision higher than any in a history that is known only up to revision `known`.

    The history may have continued for any length of time, even in another store restored from the same backup. No store
    does a million writes per second, so revisions never overtake the microseconds since 1970.
    """
    clock = time_ns() // 1000
    if max(known, _EARLIEST_CLOCK) < clock <= _LATEST_CLOCK:
        return clock
    # The clock is wrong, or an earlier one was. It still gives two restores of one file different revisions.
    return known + _MIN_SKIPPED + clock % _MAX_ADDED
