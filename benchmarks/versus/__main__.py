"""Three durable nodes beside etcd, dragonboat, hashicorp/raft and PySyncObj. benchmarks/README.md has the method."""

from __future__ import annotations

import argparse
import resource
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from rich.console import Console

from benchmarks.builds import HERE, ROOT, NotBuiltError
from benchmarks.results import where
from benchmarks.versus.cluster import ClusterError
from benchmarks.versus.measuring import LATENCY_TIMES, by_cluster, job_of, measure
from benchmarks.versus.ours import build_of, checkout_path, installed_build
from benchmarks.versus.profile import profile, show_profile
from benchmarks.versus.results import COLUMNS, LEGEND, Result, Run, Sample
from benchmarks.versus.rows import BEFORE, FAILOVER, ROWS, STARTS, Load, Row, rows_beside_before
from benchmarks.versus.sides import Side, our_sides, peers
from benchmarks.versus.terminal import progress, terminal_table

RESULTS: Final = HERE / "results" / "versus.json"
_ROUNDS: Final = 5
_SECONDS: Final = 2.5


def measure_rounds(
    console: Console, every: Mapping[str, Side], rows: Sequence[Row], options: argparse.Namespace
) -> dict[Load, list[Sample]]:
    """Give each side new clusters in each round, in the opposite order every other round; one more if one fails."""
    samples: dict[Load, list[Sample]] = {load: [] for row in rows for load in (row.ours, row.theirs)}
    names = dict.fromkeys(load.side for load in samples)
    clusters = [loads for name in names for loads in by_cluster([load for load in samples if load.side == name])]
    clusters.sort(key=lambda loads: loads[0].setup)  # those that are compared follow each other
    schedule = [loads for turn in range(options.rounds) for loads in clusters[:: -1 if turn % 2 else 1]]
    with progress(console) as bar:
        task = bar.add_task("", total=sum(map(len, schedule)))

        def step(what: str) -> None:
            bar.update(task, advance=1, description=what)

        for loads in schedule:
            name = loads[0].side
            try:
                found = measure(every[name], loads, options.seconds, step)
            except (ClusterError, OSError) as error:
                console.print(f"once more: {error}", style="yellow", markup=False)
                found = measure(every[name], loads, options.seconds, step)
            for load, sample in found.items():
                samples[load].append(sample)
    return samples


def draw(console: Console) -> int:
    """Draw the chart from the results on the disk; return 2 if there are none."""
    from benchmarks.versus import chart  # matplotlib takes its time

    try:
        chart.write(RESULTS.with_suffix(".svg"), Run.read(RESULTS))
    except (OSError, ValueError) as error:
        console.print(f"nothing to draw: {error}", style="red", markup=False)
        return 2
    console.print(f"drawn to {RESULTS.with_suffix('.svg')}")
    return 0


def compare(console: Console, every: Mapping[str, Side], rows: Sequence[Row], options: argparse.Namespace) -> None:
    """Measure and print the rows, and store a complete run."""
    samples = measure_rounds(console, every, rows, options)
    results = [Result(row, samples[row.ours], samples[row.theirs]) for row in rows]
    titles = {name: side.nodes.title for name, side in every.items()}
    run = Run(datetime.now(UTC).isoformat(timespec="seconds"), where(), titles, results)
    console.print(terminal_table(LEGEND, COLUMNS, [one.cells() for one in results]))
    for note in run.notes():
        console.print(note, markup=False)
    is_other_run = options.match or options.before or options.interpreted or options.installed
    if options.output is not None:
        options.output.mkdir(parents=True, exist_ok=True)
        run.write(options.output / RESULTS.name)
        console.print(f"written to {options.output}")
    elif not is_other_run and (options.rounds, options.seconds) == (_ROUNDS, _SECONDS):
        run.write(RESULTS)
        console.print(f"written to {RESULTS} and {RESULTS.with_suffix('.md').name}")
        draw(console)


def chosen_loads(rows: Sequence[Row], options: argparse.Namespace) -> list[Load]:
    """Return the loads that will run. A profile has no peer, failover or start, and runs each job once."""
    loads = list(dict.fromkeys(load for row in rows for load in (row.ours, row.theirs)))
    if options.profile:
        ours = [load for load in loads if load.side not in peers() and load.kind not in (FAILOVER, *STARTS)]
        return list({(load.side, load.setup, job_of(load, options.seconds)): load for load in ours}.values())
    return loads


def chosen_sides(loads: Sequence[Load], options: argparse.Namespace) -> dict[str, Side]:
    """Return the sides of these loads, by name."""
    every = peers()
    for suffix, checkout in (("", ROOT), (BEFORE, options.before)):
        if checkout is None:
            continue
        if options.installed and not suffix:
            build = installed_build(options.installed, sampled=options.profile)
        else:
            build = build_of(checkout, interpreted=options.interpreted, sampled=options.profile)
        every |= {name + suffix: side for name, side in our_sides(build).items()}
    return {load.side: every[load.side] for load in loads}


def allow_files() -> None:
    """Let this process and those that it starts open as many files as they may: each client has a connection."""
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    with suppress(ValueError, OSError):  # macOS says that there is no limit, and has one
        resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.versus", description=__doc__)
    add = parser.add_argument
    add("--match", default="", metavar="TEXT", help="only rows whose label contains this")
    add("--rounds", type=int, default=_ROUNDS, help="clusters of each side (default: %(default)s)")
    length = f"length of one measurement; a latency takes {LATENCY_TIMES} times as long, or more (default: %(default)s)"
    add("--seconds", type=float, default=_SECONDS, help=length)
    add("--before", type=checkout_path, metavar="CHECKOUT", help="compare with that checkout, in place of the peers")
    add("--profile", action="store_true", help="instead: where the time of our nodes goes, by function")
    add("--interpreted", action="store_true", help="do not compile our nodes, and do not build uvloop")
    add("--installed", type=checkout_path, metavar="SITE_PACKAGES", help="run our nodes on this compiled install")
    add("--output", type=Path, metavar="FOLDER", help="store the run there, even if it is not a complete one")
    add("--draw", action="store_true", help=f"only draw the chart again, from {RESULTS.name}")
    return parser


def main(arguments: Sequence[str] | None = None) -> int:
    """Return 1 if a measurement failed, and 2 if nothing can be measured. A missed target is only printed."""
    parser = _parser()
    options = parser.parse_args(arguments)
    console = Console(width=None if sys.stdout.isatty() else 200)
    if options.draw:
        return draw(console)
    rows = [row for row in (rows_beside_before() if options.before else ROWS) if options.match in row.label]
    loads = chosen_loads(rows, options)
    if not loads or options.rounds < 1 or options.seconds <= 0:
        parser.error("nothing is left to measure")
    allow_files()
    every = chosen_sides(loads, options)
    try:
        for name, side in every.items():
            with console.status(f"building {name} (minutes, the first time)"):
                side.build()
        if not options.profile:
            compare(console, every, rows, options)
            return 0
        for load in loads:
            show_profile(console, profile(every[load.side], load, options.seconds))
    except (NotBuiltError, ClusterError, OSError) as error:
        console.print(f"failed: {error}", style="red", markup=False)
        return 2 if isinstance(error, NotBuiltError) else 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
