"""Pairwise coverage: which features and faults were active in the same group at about the same time."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import combinations
from typing import Final

KINDS: Final = (
    *("crash", "election", "transfer", "membership change", "snapshot made", "snapshot installed"),
    *("slow apply", "slow disk", "long latency", "lease reads", "rest", "priority", "drain", "upgrade"),
    "durable state",
)
APART: Final[Mapping[tuple[str, str], str]] = {("lease reads", "rest"): "a group that reads by lease never rests"}
"""Pairs that are not expected to occur together, each with the reason."""
SLOT_SECONDS: Final = 0.25
"""Length of a time slot. Two features count as occurring together if they fall in the same or adjacent slots."""


def name_of(one: str, other: str) -> str:
    """Return the name of the counter for two features occurring together. Pass them in the order of KINDS."""
    return f"{one} met {other}"


PAIRS: Final = frozenset(name_of(*pair) for pair in combinations(KINDS, 2))


class Meetings:
    """Records when each feature or fault was active in a run."""

    def __init__(self) -> None:
        self._slots: dict[tuple[str, int], set[str]] = {}

    def note(self, kind: str, group: str, now: float) -> None:
        self._slots.setdefault((group, int(now / SLOT_SECONDS)), set()).add(kind)

    def pairs(self) -> set[str]:
        """Return the counter names of the pairs that occurred together."""
        near = {
            frozenset(kinds | self._slots.get((group, slot + 1), set())) for (group, slot), kinds in self._slots.items()
        }
        return {name_of(*pair) for kinds in near for pair in combinations(sorted(kinds, key=KINDS.index), 2)}


def matrix(counts: Mapping[str, int]) -> Iterator[str]:
    """Yield the lines of the pairwise coverage matrix, given the counts summed over all runs."""
    width = 1 + max(2, len(str(max(counts.get(name, 0) for name in PAIRS))))
    yield "seeds in which two of these occurred together in one group:"
    yield " " * 22 + "".join(f"{number:>{width}}" for number in range(1, len(KINDS)))
    for at, kind in enumerate(KINDS):
        cells = "".join(f"{counts.get(name_of(other, kind), 0):>{width}}" for other in KINDS[:at])
        yield f"{at + 1:>3} {kind:<18}{cells}".rstrip()
    missing = [pair for pair in combinations(KINDS, 2) if not counts.get(name_of(*pair))]
    yield from (f"{' and '.join(pair)} need not meet: {APART[pair]}" for pair in missing if pair in APART)
    if left := [pair for pair in missing if pair not in APART]:
        named = f": {'; '.join(map(' and '.join, left))}" if len(left) <= len(KINDS) else ""
        yield f"pairs that never occurred together: {len(left)}{named}"
