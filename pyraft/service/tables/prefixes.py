"""Warns if the key prefixes of two tables in this process overlap.

Overlap is not an error: the keys may already be stored, and one table may be meant as a view of others.
"""

from __future__ import annotations

import logging
from bisect import bisect, insort
from typing import Final

logger = logging.getLogger("pyraft.service.parts.prefixes")

_MAX_KEPT: Final = 10_000
"""Limit on remembered prefixes, since a program may create a table per user. Later prefixes are checked, but not
kept.
"""
_OVERLAP: Final = (
    "the table %r also has all rows of the table %r: its `items` and `watch` return them, and a program that deletes "
    "what it lists deletes them too. No prefix should begin another, as with 'orders/' and 'orders_archive/'. If rows "
    "are stored already, copy them before you change a prefix"
)


class Prefixes:
    """The table prefixes declared in this process. A prefix is kept after its `Table` is gone, because the rows
    remain.
    """

    def __init__(self) -> None:
        self._known: set[str] = set()
        self._sorted: list[str] = []

    def add(self, prefix: str) -> None:
        """Record a prefix, and log a warning if it overlaps a known one, that is, if either starts with the other."""
        if prefix in self._known:
            return
        for end in range(len(prefix)):
            if prefix[:end] in self._known:
                logger.warning(_OVERLAP, prefix[:end], prefix)
        place = bisect(self._sorted, prefix)
        if place < len(self._sorted) and self._sorted[place].startswith(prefix):
            logger.warning(_OVERLAP, prefix, self._sorted[place])
        if len(self._known) < _MAX_KEPT:
            self._known.add(prefix)
            insort(self._sorted, prefix)


DECLARED: Final = Prefixes()
