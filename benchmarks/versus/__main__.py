"""Three durable nodes beside etcd, dragonboat and hashicorp/raft, in turn. benchmarks/README.md has the method."""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple, cast

from rich.console import Console

from benchmarks.builds import HERE, NotBuiltError
from benchmarks.cluster_load.__main__ import allow_files, progress
from benchmarks.cluster_load.report import terminal_table
from benchmarks.cluster_load.systems import SYSTEMS
from benchmarks.cluster_load.systems.base import Cluster, ClusterError
from benchmarks.cluster_load.systems.raftexample import Raftexample
from benchmarks.cluster_load.usage import of_process
from benchmarks.results import where
from benchmarks.table import markdown
from benchmarks.versus.rows import ROWS, Load, Row
from benchmarks.versus.sides import Job, Side, sides

RESULTS: Final = HERE / "results" / "versus.md"
COLUMNS: Final = ("ours / theirs: load", "ours", "theirs", "ratio", "by round", "target", "", "our µs", "their µs")
_WARM_UP_SECONDS: Final = 0.7


class Sample(NamedTuple):
    """One load in one round; `microseconds` of processor time for a request, of all three nodes."""

    a_second: float
    microseconds: float


def measure(side: Side, loads: Sequence[Load], seconds: float, step: Callable[[str], None]) -> dict[Load, Sample]:
    """Start a cluster, and put each load on its leader. Raises ClusterError, OSError."""
    samples = {}
    with tempfile.TemporaryDirectory(prefix="versus-") as folder, Cluster(side.nodes, Path(folder)) as cluster:

        def used() -> float:
            return sum(of_process(cluster.process(id))[0] for id in cluster.places)

        for load in loads:
            step(f"{load.side}: {load.kind} {load.clients:,}")
            leader, before = cluster.leader(), used()
            job = Job(load.kind, load.clients, load.value_bytes, min(seconds, _WARM_UP_SECONDS), seconds)
            answer = side.load(cluster.places[leader], job)
            if answer.get("error") or cluster.leader() != leader:
                raise ClusterError(f"{load.side}: {answer.get('error') or 'another node was elected meanwhile'}")
            samples[load] = Sample(answer["a_second"], 1e6 * (used() - before) / max(1, answer["requests"]))
    return samples


def measure_rounds(
    console: Console, every: Mapping[str, Side], rows: Sequence[Row], options: argparse.Namespace
) -> dict[Load, list[Sample]]:
    """Give each side a new cluster in each round, in the opposite order every other round; one more if that fails."""
    samples: dict[Load, list[Sample]] = {load: [] for row in rows for load in (row.ours, row.theirs)}
    names = list(dict.fromkeys(load.side for load in samples))
    with progress(console) as bar:
        task = bar.add_task("", total=options.rounds * len(samples))

        def step(what: str) -> None:
            bar.update(task, advance=1, description=what)

        for name in (name for turn in range(options.rounds) for name in names[:: -1 if turn % 2 else 1]):
            loads = [load for load in samples if load.side == name]
            try:
                found = measure(every[name], loads, options.seconds, step)
            except (ClusterError, OSError) as error:
                console.print(f"once more: {error}", style="yellow", markup=False)
                found = measure(every[name], loads, options.seconds, step)
            for load, sample in found.items():
                samples[load].append(sample)
    return samples


def line(row: Row, samples: Mapping[Load, Sequence[Sample]]) -> list[str]:
    """Return the cells of a row."""
    both = samples[row.ours], samples[row.theirs]
    ours, theirs = (median(sample.a_second for sample in side) for side in both)
    rounds = " ".join(f"{one.a_second / (other.a_second or 1):.2f}" for one, other in zip(*both, strict=True))
    ratio = ours / (theirs or 1)
    return [
        *(row.label, f"{ours:,.0f}", f"{theirs:,.0f}", f"{ratio:.2f}", rounds),
        *(f"{row.least:.2f}", "kept" if ratio >= row.least else "MISSED"),
        *(f"{median(sample.microseconds for sample in side):,.0f}" for side in both),
    ]


def main(arguments: Sequence[str] | None = None) -> int:
    """Return 1 if a measurement failed or, without --look, a target was missed; 2 if nothing can be measured."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.versus", description=__doc__)
    parser.add_argument("--match", default="", metavar="TEXT", help="only rows whose label contains this")
    parser.add_argument("--rounds", type=int, default=3, help="clusters of each side (default: 3)")
    parser.add_argument("--seconds", type=float, default=3.0, help="length of one measurement (default: 3)")
    parser.add_argument("--look", action="store_true", help="exit with 0 though a target is missed")
    options = parser.parse_args(arguments)
    rows = [row for row in ROWS if options.match in row.label]
    if not rows or options.rounds < 1 or options.seconds <= 0:
        parser.error("nothing is left to measure")
    allow_files()
    console = Console(width=None if sys.stdout.isatty() else 200)
    needed = {load.side for row in rows for load in (row.ours, row.theirs)}
    every = {name: side for name, side in sides(cast(Raftexample, SYSTEMS["I"])).items() if name in needed}
    try:
        for side in every.values():
            with console.status(f"building {side.nodes.title} (minutes, the first time)"):
                side.nodes.build()
        samples = measure_rounds(console, every, rows, options)
    except (NotBuiltError, ClusterError, OSError) as error:
        console.print(f"failed: {error}", style="red", markup=False)
        return 2 if isinstance(error, NotBuiltError) else 1
    lines = [line(row, samples) for row in rows]
    legend = "Requests a second, and processor time of three nodes for one; medians."
    console.print(terminal_table(legend, COLUMNS, lines))
    if all(getattr(options, name) == parser.get_default(name) for name in ("match", "rounds", "seconds")):
        about = "; ".join(f"{name}: {side.nodes.title}" for name, side in every.items())
        RESULTS.write_text(f"{about}.\n\n{legend} {where()}\n\n{markdown(COLUMNS, lines)}", encoding="utf-8")
        console.print(f"written to {RESULTS}")
    return int(not options.look and any("MISSED" in cells for cells in lines))


if __name__ == "__main__":
    sys.exit(main())
