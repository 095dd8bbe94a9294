"""Leases: things that end after a time, in a state machine. No clock decides: time passes by steps in the log.

All members see the steps between the same requests, so they agree on what has ended. A lease begins with the first
step after its grant, because most of that step may have passed before the grant. So it can last longer than it says,
and never shorter, provided that no step claims more time than has passed since the step before it was committed.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Generic, TypeVar

from sortedcontainers import SortedList

K = TypeVar("K", str, bytes, tuple[int, str, int])


class Leases(Generic[K]):
    """Leases by key. Times are whole numbers in a unit of your choice."""

    def __init__(self, steps: int = 0, rows: Iterable[tuple[K, int, bool]] = ()) -> None:
        """Begin empty, or with the `steps` and `rows()` of a snapshot."""
        self.steps = steps
        """The number of steps so far."""
        self._time = 0
        self._new: dict[K, int] = {}
        """The lengths of those that begin with the next step."""
        self._ends: dict[K, int] = {}
        for key, left, has_begun in rows:
            (self._ends if has_begun else self._new)[key] = left
        self._order: SortedList[tuple[int, K]] = SortedList((end, key) for key, end in self._ends.items())

    def __len__(self) -> int:
        return len(self._new) + len(self._ends)

    def __contains__(self, key: K) -> bool:
        return key in self._new or key in self._ends

    def grant(self, key: K, length: int) -> None:
        """Give `key` a lease, in place of the one that it may have."""
        self.revoke(key)
        self._new[key] = length

    def revoke(self, key: K) -> None:
        """End the lease of `key`, if it has one."""
        self._new.pop(key, None)
        if (end := self._ends.pop(key, None)) is not None:
            self._order.remove((end, key))

    def step(self, elapsed: int) -> list[K]:
        """Let time pass, and let new leases begin. Return the keys of those that have ended, in that order."""
        self.steps += 1
        self._time += elapsed
        for key, length in self._new.items():
            end = self._ends[key] = self._time + length
            self._order.add((end, key))
        self._new.clear()
        ended: list[K] = []
        while self._order and self._order[0][0] <= self._time:
            ended.append(self._order.pop(0)[1])
            del self._ends[ended[-1]]
        return ended

    def has_begun(self, key: K) -> bool:
        """Return True if `key` has a lease, and there was a step since its grant."""
        return key in self._ends

    def left(self, key: K) -> int:
        """Return the time that `key` had left at the last step; 0 if it has no lease."""
        return self._ends[key] - self._time if key in self._ends else self._new.get(key, 0)

    def next_step(self) -> int | None:
        """Return how long after the last step another one changes something; None if there is no lease."""
        if self._new:
            return 0
        return self._order[0][0] - self._time if self._order else None

    def rows(self) -> list[tuple[K, int, bool]]:
        """Return each key with `left` and `has_begun`, for a snapshot."""
        begun = [(key, end - self._time, True) for key, end in self._ends.items()]
        return begun + [(key, length, False) for key, length in self._new.items()]
