"""Warns if the key prefixes of two tables in this process overlap.

They are not refused: their keys are stored already, and one table may be meant as a view of others.
"""

from __future__ import annotations

import logging
from bisect import bisect, insort
from typing import Final

logger = logging.getLogger("pyraft.service.parts.prefixes")

_MOST_KEPT: Final = 10_000
"""A program may make a table for each of its users. Later prefixes are only compared with the first ones."""
_OVERLAP: Final = (
    "the table %r also has all rows of the table %r: its `items` and `watch` return them, and a program that deletes "
    "what it lists deletes them too. No prefix should begin another, as with 'orders/' and 'orders_archive/'. If rows "
    "are stored already, copy them before you change a prefix"
)


class Prefixes:
    """A prefix outlives its `Table`, as its rows do."""

    def __init__(self) -> None:
        self._known: set[str] = set()
        self._sorted: list[str] = []

    def add(self, prefix: str) -> None:
        """Log a warning if a new prefix begins another one, or begins with one."""
        if prefix in self._known:
            return
        for end in range(len(prefix)):
            if prefix[:end] in self._known:
                logger.warning(_OVERLAP, prefix[:end], prefix)
        place = bisect(self._sorted, prefix)
        if place < len(self._sorted) and self._sorted[place].startswith(prefix):
            logger.warning(_OVERLAP, prefix, self._sorted[place])
        if len(self._known) < _MOST_KEPT:
            self._known.add(prefix)
            insort(self._sorted, prefix)


DECLARED: Final = Prefixes()
