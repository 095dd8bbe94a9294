"""`python -m benchmarks.cluster_load`: whole clusters beside each other. benchmarks/README.md says what is measured."""

from __future__ import annotations

import argparse
import resource
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, cast

from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn, TimeRemainingColumn

from benchmarks import builds
from benchmarks.builds import HERE, NotBuiltError
from benchmarks.cluster_load import report
from benchmarks.cluster_load.critical_path import syncs_on_critical_path
from benchmarks.cluster_load.idle_groups import GROUPS, measure_idle
from benchmarks.cluster_load.measure import Effort, Load, measure
from benchmarks.cluster_load.profile import profile
from benchmarks.cluster_load.systems import SYSTEMS
from benchmarks.cluster_load.systems.base import ClusterError, System
from benchmarks.cluster_load.systems.raftexample import Raftexample
from benchmarks.cluster_load.targets import Run, verdicts
from benchmarks.engines import built_there
from benchmarks.results import verdict_cells
from pyraft.host.log.directory import DATA

RESULTS: Final = HERE / "results"
LOADS: Final = (
    *(Load("put", clients) for clients in (1, 16, 64, 256, 1024)),
    *(Load("get", clients) for clients in (1, 64, 256)),
    *(Load(kind, 256, rate) for kind in ("put", "get") for rate in (500,)),
)
QUICK_LOADS: Final = (Load("put", 1), Load("put", 64), Load("get", 64), Load("put", 256, 500))
FULL: Final = Effort(seconds=3.0, warm_up_seconds=0.7, rounds=3)
QUICK: Final = Effort(seconds=1.5, warm_up_seconds=0.5, rounds=1)
PARTS: Final = ("loads", "critical-path", "idle")
_QUICK_GROUPS: Final = 100

Step = Callable[[str], None]


def main(arguments: Sequence[str] | None = None) -> int:
    """Measure what the command line names.

    Returns 1 if something failed or, without --look, a target was missed; 2 if nothing is left to measure.
    """
    options = parse(arguments)
    allow_files()
    console = Console(width=None if sys.stdout.isatty() else 200)
    systems = build(console, chosen_systems(options))
    usual = QUICK_LOADS if options.quick else LOADS
    loads = [load for load in usual if options.match in load.label]
    if not systems or not loads:
        console.print("nothing is left to measure")
        return 2
    effort = QUICK if options.quick else FULL
    effort = Effort(options.seconds or effort.seconds, effort.warm_up_seconds, options.rounds or effort.rounds)
    if options.profile:
        return run_profiles(console, systems, loads, effort, options.output)
    run = measure_all(console, systems, loads, effort, options)
    return show(console, run, systems, effort, options)


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    """Read the command line."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.cluster_load", description=__doc__)
    add = parser.add_argument
    add("--systems", type=_names(list(SYSTEMS)), default=(), metavar="A,B", help=f"of {', '.join(SYSTEMS)}")
    add("--before", type=Path, metavar="CHECKOUT", help="measure raftexample of that checkout as well, as I0 and P0")
    add("--log", choices=DATA, help="measure raftexample with that kind of log as well")
    add("--only", type=_names(PARTS), default=PARTS, metavar="A,B", help=f"of {', '.join(PARTS)}")
    add("--match", default="", metavar="TEXT", help="only loads whose label contains this, for instance 'put 64'")
    add("--quick", action="store_true", help="fewer loads, groups, rounds and seconds: one look, in two minutes")
    add("--rounds", type=int, default=0, help="clusters of each system, one after the other")
    add("--seconds", type=float, default=0.0, help="length of one measurement")
    add("--idle-groups", type=int, default=0, metavar="N", help=f"groups that do nothing (default: {GROUPS})")
    add("--profile", action="store_true", help="instead: where the time of raftexample's nodes goes, by function")
    add("--look", action="store_true", help="exit with 0 though a target is missed")
    add("--output", type=Path, metavar="FOLDER", help=f"where to write; a whole run writes to {RESULTS.name}/ here")
    return parser.parse_args(arguments)


def allow_files() -> None:
    """Let this process and those that it starts open as many files as they may: 1,024 clients need more than usual."""
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    with suppress(ValueError, OSError):  # macOS says that there is no limit, and has one
        resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))


def is_full(options: argparse.Namespace) -> bool:
    """Return True if nothing was left out on the command line, and no measurement made shorter."""
    shorter = (options.log, options.quick, options.match, options.systems, options.before, options.idle_groups)
    return not any((*shorter, options.rounds, options.seconds)) and options.only == PARTS


def _names(known: Sequence[str]) -> Callable[[str], tuple[str, ...]]:
    def read(text: str) -> tuple[str, ...]:
        asked = tuple(text.split(","))
        for name in asked:
            if name not in known:
                raise argparse.ArgumentTypeError(f"{name!r} is none of {', '.join(known)}")
        return asked

    return read


def chosen_systems(options: argparse.Namespace) -> list[System]:
    """Return the systems that were asked for, and raftexample as it was before if that was."""
    chosen = [system for name, system in SYSTEMS.items() if not options.systems or name in options.systems]
    checkout: Path | None = options.before
    if checkout is not None:
        names = {system.name for system in chosen}
        before = (
            Raftexample(
                "I0",
                "I before",
                compiled=True,
                find=lambda: (built_there(checkout, "core"), checkout.resolve(), builds.fast()),
            ),
            Raftexample("P0", "P before", compiled=False, find=lambda: (checkout.resolve(),)),
        )
        chosen += [system for system in before if system.name.removesuffix("0") in names]
    if options.log is not None:
        chosen += [system.with_log(options.log) for system in chosen if isinstance(system, Raftexample)]
    return chosen


def build(console: Console, systems: Sequence[System]) -> list[System]:
    """Build what is to be measured; print what is left out, and why."""
    built = []
    for system in systems:
        with console.status(f"building {system.title} (minutes, the first time)"):
            try:
                system.build()
                built.append(system)
            except NotBuiltError as error:
                console.print(f"left out: {system.title}: {error}", style="yellow")
    return built


def progress(console: Console) -> Progress:
    """Return a bar that tells how far a run is."""
    counts = (MofNCompleteColumn(), TimeElapsedColumn(), TimeRemainingColumn())
    return Progress(TextColumn("{task.description:<44}"), BarColumn(), *counts, console=console, transient=True)


def measure_all(
    console: Console, systems: Sequence[System], loads: Sequence[Load], effort: Effort, options: argparse.Namespace
) -> Run:
    """Measure the parts that were asked for. What fails is noted, and the rest goes on."""
    run = Run()
    parts = options.only
    ours = next((system for system in systems if isinstance(system, Raftexample)), None)
    with progress(console) as bar:
        total = effort.rounds * len(systems) * (len(loads) + 1) * ("loads" in parts)
        total += ("critical-path" in parts) + 2 * ("idle" in parts)
        task = bar.add_task("", total=total)

        def step(what: str) -> None:
            bar.update(task, advance=1, description=what)

        if "loads" in parts:
            run.results = measure(systems, loads, effort, step)
        if ours is not None and "critical-path" in parts:
            try:
                run.syncs_on_critical_path = syncs_on_critical_path(ours, effort, step)
            except (ClusterError, OSError) as error:
                run.failures.append(f"syncs on the critical path: {error}")
        if ours is not None and "idle" in parts:
            groups = options.idle_groups or (_QUICK_GROUPS if options.quick else GROUPS)
            try:
                run.idle = measure_idle(ours, groups, 3 * effort.seconds, step)
            except (ClusterError, OSError) as error:
                run.failures.append(f"idle groups: {error}")
    return run


def show(console: Console, run: Run, systems: Sequence[System], effort: Effort, options: argparse.Namespace) -> int:
    """Print and write what was measured; return the status to exit with."""
    for system in systems:
        console.print(f"{system.name}: {system.title}")
    if run.results:
        title = "medians; CPU, syncs and frames for each request"
        console.print(report.terminal_table(title, report.COLUMNS, report.lines(run), left=2))
    judged = verdicts(run)
    if judged:
        cells = [verdict_cells(one) for one in judged]
        console.print(report.terminal_table("targets", ("target", "measured", "limit", ""), cells))
    for warning in report.warnings(run):
        console.print(f"note: {warning}")
    failed = report.failures(run)
    for failure in failed:
        console.print(f"failed: {failure}", style="red", markup=False)
    is_published = is_full(options) and len(systems) == len(SYSTEMS) and not failed
    folder = cast(Path | None, options.output) or (RESULTS if is_published else None)
    if folder is not None:
        report.write(folder, run, systems, effort)
        console.print(f"written to {folder}")
    missed = any(not one.is_kept for one in judged)
    return 1 if failed or (missed and not options.look) else 0


def run_profiles(
    console: Console, systems: Sequence[System], loads: Sequence[Load], effort: Effort, folder: Path | None
) -> int:
    """Print where the time of raftexample's nodes goes; write the stacks into `folder`, for flame graphs."""
    ours = [system for system in systems if isinstance(system, Raftexample)]
    for system in ours:
        for load in loads:
            with console.status("") as status:
                found = profile(system, load, effort, status.update)
            for table in report.profile_tables(found):
                console.print(table)
            if folder is not None:
                report.write_stacks(folder, system.name, found)
    return 0 if ours else 2


if __name__ == "__main__":
    sys.exit(main())
