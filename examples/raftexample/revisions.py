"""Revisions: where a store goes on after a restore or a recovery."""

from __future__ import annotations

from time import time_ns
from typing import Final

_EARLIEST_CLOCK: Final = 10**15
_LATEST_CLOCK: Final = 8 * 10**15
"""The years 2001 and 2223, in microseconds. JSON holds the numbers between them exactly."""
_LEAST_SKIPPED: Final = 10**9
_MOST_ADDED: Final = 10**12


def revision_beyond(known: int) -> int:
    """Return a revision beyond all of a history that is known up to `known`.

    That history may have gone on for any time, also in another store that was restored from the same backup. None has a
    million writes in a second, so none gets ahead of the microseconds since 1970.
    """
    clock = time_ns() // 1000
    if max(known, _EARLIEST_CLOCK) < clock <= _LATEST_CLOCK:
        return clock
    # This clock is wrong, or an earlier one was. It still tells two restores of one file apart.
    return known + _LEAST_SKIPPED + clock % _MOST_ADDED
