"""A run as a table, for the terminal and as Markdown, and on disk: cluster_load.json, .md and .svg."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from datetime import UTC, datetime
from math import isfinite
from pathlib import Path
from typing import Final

from rich.table import Table

from benchmarks.cluster_load.measure import Effort, Load, Result, Sample
from benchmarks.cluster_load.profile import Profile, package_shares, shares
from benchmarks.cluster_load.systems.base import System
from benchmarks.cluster_load.targets import OURS, Run, frames_a_request, syncs_a_request, verdicts
from benchmarks.results import machine, verdict_cells, where
from benchmarks.table import markdown

COLUMNS: Final = (
    *("load", "system", "a second", f"/{OURS}", "p50 ms", "p99 ms", "leader µs", "follower µs", "client µs"),
    *("syncs", "frames", "MB", "spread"),
)
NAME: Final = "cluster_load"
_USUAL_CLOCK: Final = 0.95
_PROFILE_LINES: Final = 25
_LOOP_SHARE: Final = 0.75
"""A function with more of the time than this, with all that it calls, belongs to the event loop or its start."""


def lines(run: Run) -> list[list[str]]:
    """Return the cells of the table: a line for each load and system."""
    made = []
    for load, results in run.results.items():
        ours = results.get(OURS, Result()).a_second
        made += [_line(load, name, result, ours) for name, result in results.items()]
    return made


def _line(load: Load, name: str, result: Result, ours: float | None) -> list[str]:
    rate = result.a_second
    if rate is None:
        return [load.label, name, "failed", *[""] * (len(COLUMNS) - 3)]

    def cpu(role: str) -> str:
        return _number(result.median(lambda sample: sample.cpu_microseconds[role] or None))

    return [
        load.label,
        name,
        _number(rate),
        f"{rate / ours:.2f}" if ours and name != OURS else "",
        _number(result.median(lambda sample: sample.p50)),
        _number(result.median(lambda sample: sample.p99)),
        *(cpu(role) for role in ("leader", "follower", "client")),
        _number(result.median(syncs_a_request)),
        _number(result.median(frames_a_request)),
        _number(result.median(lambda sample: sample.resident_bytes / 2**20 or None)),
        f"{result.spread:.0%}" if len(result.samples) > 1 else "",
    ]


def _number(value: float | None) -> str:
    """Return three digits of it, or all before the point."""
    if value is None:
        return ""
    digits = 0 if value >= 100 else 1 if value >= 10 else 2
    return f"{value:,.{digits}f}"


def terminal_table(title: str, columns: Sequence[str], cells: Sequence[Sequence[str]], left: int = 1) -> Table:
    """Return a table for people, with a rule where the first cell changes; the first `left` columns are text."""
    table = Table(title=title, title_justify="left")
    for position, name in enumerate(columns):
        table.add_column(name, justify="left" if position < left else "right", no_wrap=True)
    for line, after in zip(cells, [*cells[1:], [""]], strict=True):
        table.add_row(*line, end_section=left > 1 and line[0] != after[0])
    return table


def profile_tables(found: Profile) -> list[Table]:
    """Return for each role the packages and the functions that take most."""
    made = []
    for role, stacks in found.stacks.items():
        samples = sum(stacks.values())
        microseconds = found.sample.cpu_microseconds[role]
        packages = ", ".join(f"{name} {share:.0%}" for name, share in package_shares(stacks)[:10])
        title = f"{role}, {found.load.label}: {microseconds:,.0f} µs a request, {samples:,} samples; {packages}"
        found_shares = shares(stacks)
        by_total = sorted(found_shares, key=lambda one: -one.total)
        below_the_loop = [one for one in by_total if one.total < _LOOP_SHARE]
        for order, name in ((found_shares, "itself"), (below_the_loop, "with what it calls")):
            cells = [
                [one.name, f"{one.own:.1%}", f"{one.total:.1%}", f"{one.total * microseconds:,.1f}"]
                for one in order[:_PROFILE_LINES]
            ]
            columns = (f"function, by its time {name}", "itself", "with what it calls", "µs a request")
            made.append(terminal_table(title if order is found_shares else "", columns, cells))
    return made


def write(folder: Path, run: Run, systems: Sequence[System], effort: Effort) -> None:
    """Write what was measured into `folder`."""
    from benchmarks.cluster_load import plots  # matplotlib takes its time

    folder.mkdir(parents=True, exist_ok=True)
    (folder / f"{NAME}.json").write_text(json.dumps(as_document(run, systems, effort)) + "\n", encoding="utf-8")
    (folder / f"{NAME}.md").write_text(as_markdown(run, systems), encoding="utf-8")
    plots.write(folder / f"{NAME}.svg", run.results)


def as_document(run: Run, systems: Sequence[System], effort: Effort) -> dict[str, object]:
    """Return everything, for machines."""
    return {
        "when": datetime.now(UTC).isoformat(timespec="seconds"),
        "machine": machine(),
        "effort": asdict(effort),
        "systems": {system.name: system.title for system in systems},
        "loads": [
            asdict(load) | {"label": load.label, "systems": {name: asdict(result) for name, result in results.items()}}
            for load, results in run.results.items()
        ],
        "syncs_on_critical_path": run.syncs_on_critical_path,
        "idle": None if run.idle is None else asdict(run.idle),
        "failures": run.failures,
        "targets": [_finite(asdict(one)) | {"is_kept": one.is_kept} for one in verdicts(run)],
    }


def _finite(target: Mapping[str, object]) -> dict[str, object]:
    """Return a target with a text for a figure that JSON has no number for."""
    figure = target["figure"]
    return {**target, "figure": figure if isinstance(figure, float) and isfinite(figure) else str(figure)}


def as_markdown(run: Run, systems: Sequence[System]) -> str:
    """Return the tables, for people."""
    about = "; ".join(f"{system.name}: {system.title}" for system in systems)
    judged = [verdict_cells(one) for one in verdicts(run)]
    return "".join(
        (
            f"{about}.\n\nMedians; CPU, syncs and frames for each request. {where()}\n\n",
            markdown(COLUMNS, lines(run)),
            "\n" + markdown(("target", "measured", "limit", ""), judged) if judged else "",
        )
    )


def failures(run: Run) -> list[str]:
    """Return what went wrong, a line each."""
    made = [
        f"{load.label}: {name}: {failure}"
        for load, results in run.results.items()
        for name, result in results.items()
        for failure in result.failures
    ]
    return made + run.failures


def warnings(run: Run) -> list[str]:
    """Return what makes figures doubtful, a line each."""
    made = []
    if run.idle is not None and run.idle.clock < _USUAL_CLOCK:
        made.append(
            f"idle groups: a host's clock has run at {run.idle.clock:.0%} of its ticks: it, or the machine, is busy"
        )
    for load, results in run.results.items():
        for name, result in results.items():
            if result.samples and max(map(_busy, result.samples)) > 0.9:
                made.append(f"{load.label}: {name}: the load generator was busy all the time; the system may do more")
            if any(sample.unsent for sample in result.samples):
                made.append(f"{load.label}: {name}: not all requests of the open loop could be sent")
    return made


def _busy(sample: Sample) -> float:
    return sample.generator_busy


def write_stacks(folder: Path, name: str, found: Profile) -> None:
    """Write the stacks of a profile, a file for each role, as programs that draw flame graphs read them."""
    folder.mkdir(parents=True, exist_ok=True)
    for role, stacks in found.stacks.items():
        text = "".join(f"{';'.join(stack)} {count}\n" for stack, count in stacks.items())
        label = found.load.label.replace(" ", "-").replace("/", "-").replace(",", "")
        (folder / f"{name}-{label}-{role}.stacks").write_text(text, encoding="utf-8")
