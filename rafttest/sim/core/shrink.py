"""Shrinks a failing seed to the smallest run that still fails in the same way.

It removes faults first, then spare nodes, then clients, and finally shortens the fault phase. The result is the seed
plus a list of what was removed, so one command repeats the run.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from rafttest.seeds.reduce import MIN_TICKS, Reducer
from rafttest.sim.core.draw import draw
from rafttest.sim.core.options import Options, faults_of, without

_CLIENTS: Final = ("propose", "client", "read", "retry", "oversized")


@dataclass(frozen=True, slots=True)
class Run:
    """A seed, and the faults, spare nodes and ticks that are removed from its run."""

    seed: int
    without: tuple[str, ...] = ()
    spares: int | None = None
    """The maximum number of nodes that are not initial members, or None to use the seed's choice."""
    until: int | None = None
    """The tick by which the faults must end, or None to use the seed's choice."""

    def options(self) -> Options:
        """Return the options of this run. Raise ValueError if `without` has an unknown name."""
        options = without(draw(self.seed), self.without)
        if self.spares is not None:
            spares = min(options.spares, self.spares)
            options = replace(options, spares=spares, never_started=min(options.never_started, spares))
        if self.until is not None:
            options = replace(options, ticks=min(options.ticks, self.until))
        return options

    def arguments(self) -> str:
        """Return the command-line arguments that repeat this run."""
        parts = [f"--seed {self.seed}"]
        if self.without:
            parts.append(f"--without {','.join(self.without)}")
        if self.spares is not None:
            parts.append(f"--spares {self.spares}")
        if self.until is not None:
            parts.append(f"--until {self.until}")
        return " ".join(parts)

    def leave_out(self, names: Sequence[str]) -> Run:
        return replace(self, without=(*self.without, *names))

    def end_at(self, tick: int) -> Run:
        return replace(self, until=tick)


class Shrinker:
    """Shrinks a failing run in at most `most_runs` attempts. `invariant_of` returns what a run violates, or ""."""

    def __init__(self, invariant_of: Callable[[Run], str], most_runs: int) -> None:
        self._invariant_of = invariant_of
        self._most_runs = most_runs

    def shrink(self, run: Run, invariant: str) -> Run:
        """Return the smallest variant of `run` that still violates `invariant`."""
        reducer = Reducer(invariant, self._invariant_of, self._most_runs)
        run = reducer.drop(run, [name for name in faults_of(run.options()) if name not in _CLIENTS])
        for spares in range(run.options().spares):
            if (fewer := reducer.try_(replace(run, spares=spares))) is not None:
                run = fewer
                break
        run = reducer.drop(run, [name for name in _CLIENTS if name in run.options().intervals])
        return reducer.shorten(run, MIN_TICKS, run.options().ticks)
