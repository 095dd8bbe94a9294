"""Shrink: finds the smallest run of a failing seed that still fails in the same way.

It leaves out the faults one by one, then spare nodes, clients, and the end of the run. The result is the seed and the
names of what is left out, so one command repeats the run.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from rafttest.seeds.reduce import LEAST_TICKS, Reducer
from rafttest.sim.core.draw import draw
from rafttest.sim.core.options import Options, faults_of, without

_CLIENTS: Final = ("propose", "client", "read", "retry", "oversized")


@dataclass(frozen=True, slots=True)
class Run:
    """Seed, and the names of what is left out of it."""

    seed: int
    without: tuple[str, ...] = ()
    spares: int | None = None
    """Largest number of nodes that are no members at first; None: as drawn."""
    until: int | None = None
    """Last tick at which faults end; None: as drawn."""

    def options(self) -> Options:
        """Options of the run. Raises ValueError for an unknown name."""
        options = without(draw(self.seed), self.without)
        if self.spares is not None:
            spares = min(options.spares, self.spares)
            options = replace(options, spares=spares, never_started=min(options.never_started, spares))
        if self.until is not None:
            options = replace(options, ticks=min(options.ticks, self.until))
        return options

    def arguments(self) -> str:
        """Arguments of the command that repeats the run."""
        parts = [f"--seed {self.seed}"]
        if self.without:
            parts.append(f"--without {','.join(self.without)}")
        if self.spares is not None:
            parts.append(f"--spares {self.spares}")
        if self.until is not None:
            parts.append(f"--until {self.until}")
        return " ".join(parts)

    def leave_out(self, names: Sequence[str]) -> Run:
        """Return the run without these as well."""
        return replace(self, without=(*self.without, *names))

    def end_at(self, tick: int) -> Run:
        """Return the run with faults that end at this tick at the latest."""
        return replace(self, until=tick)


class Shrinker:
    """Search for a smaller run. `law_of` returns the law that a run breaks, or "". At most `most_runs` are tried."""

    def __init__(self, law_of: Callable[[Run], str], most_runs: int) -> None:
        self._law_of = law_of
        self._most_runs = most_runs

    def shrink(self, run: Run, law: str) -> Run:
        """Find the smallest run that breaks `law` as `run` does."""
        reducer = Reducer(law, self._law_of, self._most_runs)
        run = reducer.drop(run, [name for name in faults_of(run.options()) if name not in _CLIENTS])
        for spares in range(run.options().spares):
            if (fewer := reducer.try_(replace(run, spares=spares))) is not None:
                run = fewer
                break
        run = reducer.drop(run, [name for name in _CLIENTS if name in run.options().intervals])
        return reducer.shorten(run, LEAST_TICKS, run.options().ticks)
