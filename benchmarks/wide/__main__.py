"""Time each feature through each interface, at a usual size and at ten times that, and print the worst ratios first.

All figures are processor time for one item. `growth` divides the cost at the larger size by that at the usual one, and
`ratio` divides it by the baseline's. The exit code is 1 if a use fails, or if its growth is above 2.5.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from rich.console import Console
from tqdm import tqdm

from benchmarks import builds
from benchmarks.versus.ours import checkout_path
from benchmarks.versus.terminal import terminal_table
from benchmarks.wide.areas import AREAS
from benchmarks.wide.use import MAX_GROWTH, Figures

_STEADY_MEMORY: Final = {"MALLOC_MMAP_MAX_": "0", "MALLOC_TRIM_THRESHOLD_": str(1 << 30)}
"""Lets glibc reuse large buffers as it does small ones. Page faults that begin at some size would look like growth."""


def time_area(area: str, text: str, modules: Sequence[Path]) -> Iterator[Figures]:
    """Run an area in a process of its own, which imports from `modules`. Raises CalledProcessError."""
    command = [sys.executable, "-m", "benchmarks.wide.worker", area, text]
    environment = os.environ | _STEADY_MEMORY | {"PYTHONPATH": os.pathsep.join(map(str, modules))}
    with (
        tempfile.TemporaryDirectory(prefix="wide-") as folder,
        subprocess.Popen(command, cwd=folder, env=environment, stdout=subprocess.PIPE) as worker,
    ):
        yield from (Figures(**json.loads(line)) for line in worker.stdout or ())
    if worker.returncode != 0:
        raise subprocess.CalledProcessError(worker.returncode, command)


def show(found: Sequence[Figures]) -> None:
    """Print the uses that grow too fast, then those with a peer, then the others."""
    tables: dict[str, list[Figures]] = {"Growing too fast": [], "Beside a peer": [], "Beside a yardstick": []}
    too_fast, with_peer, others = tables.values()
    for one in sorted(found, key=lambda one: -one.ratio):
        (too_fast if one.growth > MAX_GROWTH else with_peer if one.is_peer else others).append(one)
    columns = ("use", "size", "item", "usual", "at 10 times", "growth", "ratio", "baseline")
    console = Console(width=None if sys.stdout.isatty() else 200)
    for title, rows in tables.items():
        if rows:
            console.print(terminal_table(title, columns, list(map(_cells, rows))))


def _cells(one: Figures) -> list[str]:
    large = (_time(one.large), f"{one.growth:.1f}") if one.large else ("", "")
    return [one.name, f"{one.size:,}", one.item, _time(one.usual), *large, f"{one.ratio:.2f}", one.baseline]


def _time(seconds: float) -> str:
    return f"{seconds * 1e3:,.1f} ms" if seconds >= 1e-3 else f"{seconds * 1e6:,.2f} µs"


def main(arguments: Sequence[str] | None = None) -> int:
    """Return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.wide", description=__doc__)
    parser.add_argument("--area", action="append", choices=AREAS, help="only this area; may be repeated")
    parser.add_argument("--match", default="", metavar="TEXT", help="only uses whose name contains this")
    build = parser.add_mutually_exclusive_group()
    build.add_argument("--interpreted", action="store_true", help="do not compile")
    build.add_argument("--installed", type=checkout_path, metavar="SITE_PACKAGES", help="time this compiled install")
    options = parser.parse_args(arguments)

    found: list[Figures] = []
    has_failed = False
    with tqdm(options.area or AREAS, desc="compiling", unit="area", leave=False, disable=None) as areas:
        modules = [builds.ROOT] if options.interpreted else [options.installed or builds.core(), builds.ROOT]
        for area in areas:
            try:
                for figures in time_area(area, options.match, modules):
                    areas.set_description(figures.name)
                    found.append(figures)
            except subprocess.CalledProcessError:
                areas.write(f"the area {area} has failed", file=sys.stderr)
                has_failed = True
    if not found and not has_failed:
        parser.error("nothing is left to measure")
    show(found)
    return int(has_failed or any(one.growth > MAX_GROWTH for one in found))


if __name__ == "__main__":
    sys.exit(main())
