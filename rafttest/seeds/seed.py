"""Seed: the command-line parameters that reproduce one simulated run of hosts."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from typing import Self


@dataclass(frozen=True, slots=True)
class Seed:
    """A seed, the faults that are disabled, and when the faults end. It implements `Reducible`."""

    seed: int
    without: tuple[str, ...] = ()
    """The names of the disabled faults."""
    until: int | None = None
    """The tick by which the faults must end, or None to use the duration that the seed chooses."""

    def arguments(self) -> str:
        without = f" --without {','.join(self.without)}" if self.without else ""
        return f"--seed {self.seed}{without}{'' if self.until is None else f' --until {self.until}'}"

    def leave_out(self, names: Sequence[str]) -> Self:
        return replace(self, without=(*self.without, *names))

    def end_at(self, tick: int) -> Self:
        return replace(self, until=tick)

    def faults(self, drawn: Sequence[str], known: Collection[str]) -> tuple[str, ...]:
        """Return the faults in `drawn` that are not disabled. Raise ValueError if `without` has an unknown name."""
        if unknown := sorted(set(self.without) - set(known)):
            raise ValueError(f"expected some of {', '.join(known)}; got {', '.join(unknown)}")
        return tuple(name for name in drawn if name not in self.without)

    def seconds(self, drawn: float, tick_seconds: float) -> float:
        """Return the time in seconds at which the faults end: `drawn`, capped by `until`."""
        return drawn if self.until is None else min(drawn, self.until * tick_seconds)
