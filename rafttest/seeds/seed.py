"""Seed: what repeats a run of hosts, as on a command line."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from typing import Self


@dataclass(frozen=True, slots=True)
class Seed:
    """A seed, and what is left out of its run. It is `Reducible`."""

    seed: int
    without: tuple[str, ...] = ()
    """Names of faults."""
    until: int | None = None
    """Last tick at which faults end; None: as drawn."""

    def arguments(self) -> str:
        """Return the arguments of the command that repeats the run."""
        without = f" --without {','.join(self.without)}" if self.without else ""
        return f"--seed {self.seed}{without}{'' if self.until is None else f' --until {self.until}'}"

    def leave_out(self, names: Sequence[str]) -> Self:
        """Return the run without these as well."""
        return replace(self, without=(*self.without, *names))

    def end_at(self, tick: int) -> Self:
        """Return the run with faults that end at this tick at the latest."""
        return replace(self, until=tick)

    def faults(self, drawn: Sequence[str], known: Collection[str]) -> tuple[str, ...]:
        """Return the `drawn` faults that are not left out. Raises ValueError if an unknown one is."""
        if unknown := sorted(set(self.without) - set(known)):
            raise ValueError(f"expected some of {', '.join(known)}; got {', '.join(unknown)}")
        return tuple(name for name in drawn if name not in self.without)

    def seconds(self, drawn: float, tick_seconds: float) -> float:
        """Return when the faults end."""
        return drawn if self.until is None else min(drawn, self.until * tick_seconds)
