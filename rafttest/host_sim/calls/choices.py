"""The source of all random choices. The number 0 always gives the simplest choice, so a list of numbers shrinks
well.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from random import Random
from typing import TypeVar

T = TypeVar("T")


class Choices:
    """Random choices based on `below(n)`, an integer in [0, n)."""

    def __init__(self, below: Callable[[int], int]) -> None:
        self.below = below

    @classmethod
    def of(cls, random: Random) -> Choices:
        return cls(random.randrange)

    @classmethod
    def from_tape(cls, numbers: Iterable[int]) -> Choices:
        """Return a `Choices` that consumes `numbers` in order, and always makes the simplest choice once they run
        out.
        """
        tape = iter(numbers)
        return cls(lambda limit: next(tape, 0) % limit)

    def pick(self, values: Sequence[T]) -> T:
        return values[self.below(len(values))]

    def chance(self, share: float) -> bool:
        """Return True with probability `share`."""
        return self.below(100) >= 100 - round(100 * share)

    def rarely(self, usual: T, *others: T) -> T:
        """Return `usual` with probability 0.8, and otherwise one of `others`."""
        return self.pick(others) if self.chance(0.2) else usual

    def some(self, values: Iterable[T], count: int) -> list[T]:
        """Return `count` randomly chosen items of `values`, or all of them if there are fewer."""
        left = list(values)
        return [left.pop(self.below(len(left))) for _ in range(min(count, len(left)))]

    def random(self) -> Random:
        """Return a new `Random`, seeded from these choices."""
        return Random(self.below(1 << 30))
