"""Choices: the source of all draws. The number 0 gives the plainest choice, so a list of numbers shrinks well."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from random import Random
from typing import TypeVar

T = TypeVar("T")


class Choices:
    """`below(n)` returns a number in [0, n)."""

    def __init__(self, below: Callable[[int], int]) -> None:
        self.below = below

    @classmethod
    def of(cls, random: Random) -> Choices:
        """Return the choices that `random` makes."""
        return cls(random.randrange)

    @classmethod
    def from_tape(cls, numbers: Iterable[int]) -> Choices:
        """Return choices that use up `numbers`, and are the plainest ones afterwards."""
        tape = iter(numbers)
        return cls(lambda limit: next(tape, 0) % limit)

    def pick(self, values: Sequence[T]) -> T:
        """Return one of `values`."""
        return values[self.below(len(values))]

    def chance(self, share: float) -> bool:
        """Return True in this share of all cases."""
        return self.below(100) >= 100 - round(100 * share)

    def rarely(self, usual: T, *others: T) -> T:
        """Return `usual` in four of five cases."""
        return self.pick(others) if self.chance(0.2) else usual

    def some(self, values: Iterable[T], count: int) -> list[T]:
        """Return `count` of `values`, or all if there are fewer."""
        left = list(values)
        return [left.pop(self.below(len(left))) for _ in range(min(count, len(left)))]

    def random(self) -> Random:
        """Return a generator for code that needs one."""
        return Random(self.below(1 << 30))
