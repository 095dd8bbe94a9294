"""Three durable nodes beside etcd, dragonboat and hashicorp/raft, in turn. benchmarks/README.md has the method."""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime
from itertools import groupby
from pathlib import Path
from typing import Final, cast

from rich.console import Console

from benchmarks.builds import HERE, NotBuiltError
from benchmarks.cluster_load.__main__ import allow_files, progress
from benchmarks.cluster_load.report import terminal_table
from benchmarks.cluster_load.systems import SYSTEMS
from benchmarks.cluster_load.systems.base import Cluster, ClusterError, Nodes, Place
from benchmarks.cluster_load.systems.raftexample import Raftexample
from benchmarks.cluster_load.usage import of_process
from benchmarks.results import where
from benchmarks.versus.results import COLUMNS, LEGEND, Result, Run, Sample
from benchmarks.versus.rows import FAILOVER, ROWS, TAIL, Load, Row
from benchmarks.versus.sides import Answer, Job, Side, client_address, sides

RESULTS: Final = HERE / "results" / "versus.json"
_WARM_UP_SECONDS: Final = 0.7
_TAIL_TIMES: Final = 6
"""A p99.9 is measured so many times as long as a rate."""
_FILLING_CLIENTS: Final = 256


def by_cluster(loads: Sequence[Load]) -> list[list[Load]]:
    """Return the loads of one side in lists that can share a cluster: with the same keys, and a failover last."""
    ordered = sorted(loads, key=lambda load: (load.keys, load.kind == FAILOVER))
    return [list(same) for _, same in groupby(ordered, key=lambda load: load.keys)]


def measure(side: Side, loads: Sequence[Load], seconds: float, step: Callable[[str], None]) -> dict[Load, Sample]:
    """Start a cluster, write its keys, and put each load on its leader. Raises ClusterError, OSError."""
    samples = {}
    with tempfile.TemporaryDirectory(prefix="versus-") as folder, Cluster(side.nodes, Path(folder)) as cluster:
        if (first := loads[0]).keys:
            fill = Job("fill", _FILLING_CLIENTS, first.value_bytes, 0, 0, first.keys)
            _answer(side, first, cluster.places[cluster.leader()], fill)
        for load in loads:
            step(f"{load.side}: {load.label}")
            length = seconds * _TAIL_TIMES if load.kind == TAIL else seconds
            job = Job(load.kind, load.clients, load.value_bytes, min(seconds, _WARM_UP_SECONDS), length, load.keys)
            samples[load] = (_failover if load.kind == FAILOVER else _steady)(side, cluster, load, job)
    return samples


def _steady(side: Side, cluster: Cluster[Nodes], load: Load, job: Job) -> Sample:
    def used() -> float:
        return sum(of_process(cluster.process(id))[0] for id in cluster.places)

    def snapshot_halfway(place: Place) -> None:
        if load.kind == TAIL and side.make_snapshot:
            time.sleep(job.warm_up_seconds + job.seconds / 2)
            side.make_snapshot(place)

    leader = cluster.places[cluster.leader()]
    made, before = side.snapshots(leader) if side.snapshots else 0, used()
    with ThreadPoolExecutor(len(cluster.places)) as threads:
        asked = threads.map(snapshot_halfway, cluster.places.values())
        answer = _answer(side, load, leader, job)
        list(asked)  # raises what they have raised
    if cluster.leader() != leader.id:
        raise ClusterError(f"{load.side}: another node was elected meanwhile")
    return Sample(
        answer["ms" if load.is_time else "a_second"],
        1e6 * (used() - before) / max(1, answer["requests"]),
        answer.get("longest_ms"),
        side.snapshots(leader) - made if side.snapshots else None,
    )


def _failover(side: Side, cluster: Cluster[Nodes], load: Load, job: Job) -> Sample:
    """The client kills the leader itself, so that one clock has both ends of the time."""
    leader = cluster.places[cluster.leader()]
    followers = tuple(client_address(place) for place in cluster.places.values() if place is not leader)
    job = replace(job, process=cluster.process(leader.id).pid, followers=followers)
    return Sample(_answer(side, load, leader, job)["ms"])


def _answer(side: Side, load: Load, place: Place, job: Job) -> Answer:
    answer = side.load(place, job)
    if answer.get("error"):
        raise ClusterError(f"{load.side}: {answer['error']}")
    return answer


def measure_rounds(
    console: Console, every: Mapping[str, Side], rows: Sequence[Row], options: argparse.Namespace
) -> dict[Load, list[Sample]]:
    """Give each side new clusters in each round, in the opposite order every other round; one more if one fails."""
    samples: dict[Load, list[Sample]] = {load: [] for row in rows for load in (row.ours, row.theirs)}
    names = dict.fromkeys(load.side for load in samples)
    clusters = [loads for name in names for loads in by_cluster([load for load in samples if load.side == name])]
    clusters.sort(key=lambda loads: loads[0].keys)  # those that are compared follow each other
    with progress(console) as bar:
        task = bar.add_task("", total=options.rounds * len(samples))

        def step(what: str) -> None:
            bar.update(task, advance=1, description=what)

        for loads in (loads for turn in range(options.rounds) for loads in clusters[:: -1 if turn % 2 else 1]):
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


def main(arguments: Sequence[str] | None = None) -> int:
    """Return 1 if a measurement failed or, without --look, a target was missed; 2 if nothing can be measured."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.versus", description=__doc__)
    parser.add_argument("--match", default="", metavar="TEXT", help="only rows whose label contains this")
    parser.add_argument("--rounds", type=int, default=3, help="clusters of each side (default: 3)")
    length = f"length of one measurement; a p99.9 takes {_TAIL_TIMES} times as long (default: 2.5)"
    parser.add_argument("--seconds", type=float, default=2.5, help=length)
    parser.add_argument("--look", action="store_true", help="exit with 0 though a target is missed")
    parser.add_argument("--draw", action="store_true", help=f"only draw the chart again, from {RESULTS.name}")
    options = parser.parse_args(arguments)
    console = Console(width=None if sys.stdout.isatty() else 200)
    if options.draw:
        return draw(console)
    rows = [row for row in ROWS if options.match in row.label]
    if not rows or options.rounds < 1 or options.seconds <= 0:
        parser.error("nothing is left to measure")
    allow_files()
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
    results = [Result(row, samples[row.ours], samples[row.theirs]) for row in rows]
    titles = {name: side.nodes.title for name, side in every.items()}
    run = Run(datetime.now(UTC).isoformat(timespec="seconds"), where(), titles, results)
    console.print(terminal_table(LEGEND, COLUMNS, [one.cells() for one in results]))
    for note in run.notes():
        console.print(note, markup=False)
    if all(getattr(options, name) == parser.get_default(name) for name in ("match", "rounds", "seconds")):
        run.write(RESULTS)
        console.print(f"written to {RESULTS} and {RESULTS.with_suffix('.md').name}")
        draw(console)
    return int(not options.look and not all(one.is_kept for one in results))


if __name__ == "__main__":
    sys.exit(main())
