"""Reducer: finds a smaller run that fails in the same way. It works for every simulator.

A schedule cannot be edited, because each change would change everything after it. But kinds of fault can be disabled,
and the faults can end earlier.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, Generic, Protocol, Self, TypeVar

from rafttest.seeds.violation import Violation


class Reducible(Protocol):
    """A run that can be shrunk: a seed, and the names of the faults that are disabled."""

    def leave_out(self, names: Sequence[str]) -> Self:
        """Return a copy of this run with the faults in `names` also disabled."""
        ...

    def end_at(self, tick: int) -> Self:
        """Return a copy of this run whose faults end no later than `tick`."""
        ...


class Outcome(Protocol):
    """The result of a run."""

    @property
    def violation(self) -> Violation | None:
        """The first violation of an invariant, or None."""
        ...


R = TypeVar("R", bound=Reducible)

MIN_TICKS: Final = 5
"""Faults last at least this long in a shrunk run."""


class Reducer(Generic[R]):
    """Searches for a smaller run that violates `invariant`, trying at most `most_runs` runs.

    `invariant_of` returns the name of the invariant that a run violates, or "".
    """

    def __init__(self, invariant: str, invariant_of: Callable[[R], str], most_runs: int) -> None:
        self._invariant = invariant
        self._invariant_of = invariant_of
        self._left = most_runs

    def try_(self, run: R) -> R | None:
        """Return `run` if it violates the invariant. Return None if it does not, or if no attempts are left."""
        if self._left == 0:
            return None
        self._left -= 1
        return run if self._invariant_of(run) == self._invariant else None

    def drop(self, run: R, names: Sequence[str]) -> R:
        """Disable as many of `names` as the failure allows, trying halves first and single names last."""
        size = max(1, len(names) // 2)
        while names:
            kept: list[str] = []
            for start in range(0, len(names), size):
                part = names[start : start + size]
                fewer = self.try_(run.leave_out(part))
                if fewer is None:
                    kept.extend(part)
                else:
                    run = fewer
            names = kept
            if size == 1:
                break
            size = max(1, size // 2)
        return run

    def shorten(self, run: R, low: int, high: int) -> R:
        """Binary-search from `low` to `high` for the earliest tick at which the faults can end with the same
        failure.
        """
        while low < high:
            middle = (low + high) // 2
            shorter = self.try_(run.end_at(middle))
            if shorter is None:
                low = middle + 1
            else:
                run, high = shorter, middle
        return run


def shrink_faults(
    run: R, invariant: str, simulate: Callable[[R], Outcome], *, faults: Sequence[str], ticks: int, most_runs: int
) -> R:
    """Return the smallest run that still violates `invariant`, within `most_runs` attempts.

    It leaves out kinds of `faults` first, and then ends the faults before tick `ticks`.
    """

    def violated_by(other: R) -> str:
        violation = simulate(other).violation
        return violation.invariant if violation is not None else ""

    reducer = Reducer(invariant, violated_by, most_runs)
    return reducer.shorten(reducer.drop(run, faults), MIN_TICKS, ticks)
