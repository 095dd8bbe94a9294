"""The ratio of two systems that took turns."""

from __future__ import annotations

from collections.abc import Iterable
from statistics import median
from typing import NamedTuple


class Ratio(NamedTuple):
    """Each round has a ratio of its own, since a machine's speed drifts. These are the middle one and the extremes."""

    median: float
    lowest: float
    highest: float

    @staticmethod
    def of(dividends: Iterable[float], divisors: Iterable[float]) -> Ratio:
        """Divide the figures round by round. A divisor of 0 counts as 1."""
        rounds = [one / (other or 1) for one, other in zip(dividends, divisors, strict=True)]
        return Ratio(median(rounds), min(rounds), max(rounds))

    def __str__(self) -> str:
        median, lowest, highest = (f"{one:.{2 if one < 10 else 1}f}" for one in self)
        return f"{median} ({lowest} to {highest})"
