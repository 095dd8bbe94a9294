"""A run: its samples, what follows from them, and its files."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import median
from typing import Any, Final

from benchmarks.ratios import Ratio
from benchmarks.table import markdown
from benchmarks.versus.rows import Load, Row

COLUMNS: Final = ("ours / theirs: load", "unit", "ours", "theirs", "ratio", "target", "", "our µs", "their µs")
LEGEND: Final = (
    "Requests a second or a time, and processor time of three nodes for one request; medians. "
    "A ratio stands with its lowest and highest round."
)


@dataclass(frozen=True)
class Sample:
    """One load in one round. What a load or a side does not tell is None."""

    figure: float
    """See `Load.is_time`."""
    microseconds: float | None = None
    """Processor time for a request, of all three nodes."""
    snapshots: int | None = None
    """Those that the leader made meanwhile."""


@dataclass(frozen=True)
class Result:
    """A row, and the samples of its two loads by round."""

    row: Row
    ours: Sequence[Sample]
    theirs: Sequence[Sample]

    @property
    def _figures(self) -> list[list[float]]:
        return [[one.figure for one in side] for side in (self.ours, self.theirs)]

    @property
    def ratio(self) -> Ratio:
        """Our figure divided by theirs."""
        return Ratio.of(*self._figures)

    @property
    def times_as_good(self) -> Ratio:
        """The ratio for a rate and its inverse for a time, so that more is always better."""
        return Ratio.of(*reversed(self._figures)) if self.row.ours.is_time else self.ratio

    @property
    def is_kept(self) -> bool:
        """True if the ratio meets the target, or the row has none."""
        if self.row.target is None:
            return True
        ratio = self.ratio.median
        return ratio <= self.row.target if self.row.ours.is_time else ratio >= self.row.target

    def shown(self) -> list[str]:
        """Return the medians as text."""
        return [f"{figure:,.{int(self.row.ours.is_time and figure < 100)}f}" for figure in map(median, self._figures)]

    def cells(self) -> list[str]:
        """Return its line of the table."""
        unit, bound = self.row.ours.unit, "≤" if self.row.ours.is_time else "≥"
        costs = (
            [one.microseconds for one in side if one.microseconds is not None] for side in (self.ours, self.theirs)
        )
        verdict = ("", "")
        if self.row.target is not None:
            verdict = (f"{bound} {self.row.target:.2f}", "kept" if self.is_kept else "MISSED")
        return [
            *(self.row.label, unit, *self.shown(), str(self.ratio)),
            *verdict,
            *(f"{median(side):,.0f}" if side else "" for side in costs),
        ]


@dataclass(frozen=True)
class Run:
    """All that `versus.json` has: a sentence on the machine, the title of each side by name, and the rows."""

    when: str
    where: str
    sides: dict[str, str]
    results: Sequence[Result]

    def notes(self) -> list[str]:
        """Return how many snapshots fell into the measurements at a fixed rate."""
        made = {}
        for one in self.results:
            for load, samples in ((one.row.ours, one.ours), (one.row.theirs, one.theirs)):
                if load.rate:
                    name = f"{load.side} by default" if load.default_snapshots else load.side
                    made[name] = ", ".join(str(sample.snapshots) for sample in samples)
        sides = "; ".join(f"{side} {counts}" for side, counts in made.items())
        return [f"Snapshots that the leader made at the fixed rate, by round: {sides}."] if made else []

    def write(self, path: Path) -> None:
        """Write the samples to `path` as JSON, and the table beside it as Markdown."""
        about = "; ".join(f"{name}: {title}" for name, title in self.sides.items())
        table = markdown(_without_target(COLUMNS), [_without_target(one.cells()) for one in self.results]).rstrip()
        text = "\n\n".join([f"{about}.", f"{LEGEND} {self.where}", table, *self.notes()])
        path.write_text(json.dumps(asdict(self), indent=1) + "\n", encoding="utf-8")
        path.with_suffix(".md").write_text(text + "\n", encoding="utf-8")

    @staticmethod
    def read(path: Path) -> Run:
        """Return what `write` has written. Raises OSError, and ValueError if the file holds something else."""
        try:
            found = json.loads(path.read_text(encoding="utf-8"))
            return Run(found["when"], found["where"], found["sides"], [_result(one) for one in found["results"]])
        except (KeyError, TypeError, ValueError) as error:
            raise ValueError(f"{path} does not hold a run: {error!r}") from None


def _without_target(cells: Sequence[str]) -> list[str]:
    """Drop the target and the verdict, which matter only to whoever runs the benchmark."""
    at = COLUMNS.index("target")
    return [*cells[:at], *cells[at + 2 :]]


def _result(found: dict[str, Any]) -> Result:
    row = Row(Load(**found["row"]["ours"]), Load(**found["row"]["theirs"]), found["row"]["target"])
    return Result(row, [Sample(**one) for one in found["ours"]], [Sample(**one) for one in found["theirs"]])
