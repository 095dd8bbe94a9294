"""Profile: where the time of a node goes, by function, while clients load the cluster."""

from __future__ import annotations

import signal
import time
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from rich.console import Console

from benchmarks.versus.cluster import Cluster, ClusterError
from benchmarks.versus.measuring import job_of, started, steady
from benchmarks.versus.nodes.sampler import FILE
from benchmarks.versus.ours import frames_sent
from benchmarks.versus.rows import Load
from benchmarks.versus.sides import Side
from benchmarks.versus.terminal import terminal_table

_WRITE_SECONDS: Final = 10.0
_LINES: Final = 25
_PACKAGES: Final = 10
_LOOP_SHARE: Final = 0.75
"""A function with more of the time than this, with all that it calls, belongs to the event loop or its start."""

Stacks = Mapping[tuple[str, ...], int]
"""The number of samples of each stack; the outermost function is the first."""


@dataclass(frozen=True)
class Profile:
    """One load, and the stacks of a leader and a follower during it."""

    load: Load
    stacks: Mapping[str, Stacks]
    """By role."""
    microseconds: Mapping[str, float]
    """Processor time for a request, by role."""
    syncs: float
    """For a request, on all nodes together."""
    frames: float
    """Likewise."""


@dataclass(frozen=True)
class Share:
    """A function's part of all samples: in itself, and with what it calls."""

    name: str
    own: float
    total: float


def profile(side: Side, load: Load, seconds: float) -> Profile:
    """Put `load` on a side of ours whose build is sampled. Raises ClusterError, OSError."""
    with started(side, load, seconds) as cluster:
        leader = cluster.leader(side.nodes.leader)
        roles = {"leader": leader, "follower": next(id for id in cluster.places if id != leader)}
        counted = _metrics(side, cluster)
        used = {id: cluster.usage(id).cpu_seconds for id in cluster.places}
        cluster.signal(signal.SIGUSR1)
        answer = steady(side, cluster, load, job_of(load, seconds))
        cluster.signal(signal.SIGUSR2)
        used = {id: cluster.usage(id).cpu_seconds - before for id, before in used.items()}
        counted = _metrics(side, cluster) - counted
        stacks = {role: read_stacks(_wait_for(cluster.places[id].directory / FILE)) for role, id in roles.items()}
    requests = max(1, answer["requests"])
    microseconds = {role: 1e6 * used[id] / requests for role, id in roles.items()}
    return Profile(load, stacks, microseconds, counted["log_syncs"] / requests, frames_sent(counted) / requests)


def show_profile(console: Console, found: Profile) -> None:
    """Print for each role the packages and the functions that take most."""
    load = found.load
    name = f"{load.side}: {load.rate:,} writes a second" if load.rate else f"{load.side}: {load.label}"
    if found.frames:
        console.print(f"{name}: {found.syncs:.2f} syncs and {found.frames:.2f} frames a request, on all nodes together")
    for role, stacks in found.stacks.items():
        microseconds = found.microseconds[role]
        packages = ", ".join(f"{package} {share:.0%}" for package, share in package_shares(stacks)[:_PACKAGES])
        console.print(f"{name}, {role}: {microseconds:,.0f} µs a request, {sum(stacks.values()):,} samples; {packages}")
        by_own = shares(stacks)
        by_total = sorted((one for one in by_own if one.total < _LOOP_SHARE), key=lambda one: -one.total)
        for order, heading in ((by_own, "by its own time"), (by_total, "by its time with what it calls")):
            lines = [
                [one.name, f"{one.own:.1%}", f"{one.total:.1%}", f"{one.total * microseconds:,.1f}"]
                for one in order[:_LINES]
            ]
            columns = (f"function, {heading}", "itself", "with what it calls", "µs a request")
            console.print(terminal_table("", columns, lines))


def _metrics(side: Side, cluster: Cluster) -> Counter[str]:
    """Return the sums of `Host.figures` over all nodes; nothing for a side that has no host."""
    sums: Counter[str] = Counter()
    if side.figures is None:
        return sums
    for place in cluster.places.values():
        sums.update(side.figures(place))
    return sums


def _wait_for(path: Path) -> str:
    deadline = time.monotonic() + _WRITE_SECONDS
    while not path.exists():
        if time.monotonic() > deadline:
            raise ClusterError(f"a node has written no profile within {_WRITE_SECONDS:.0f} s")
        time.sleep(0.05)
    return path.read_text(encoding="utf-8")


def read_stacks(text: str) -> Stacks:
    """Read what a node has written: in each line functions with semicolons between them, and a count."""
    found: Counter[tuple[str, ...]] = Counter()
    for line in text.splitlines():
        stack, _, count = line.rpartition(" ")
        found[tuple(stack.split(";"))] += int(count)
    return found


def shares(stacks: Stacks) -> list[Share]:
    """Return every function's part, those with the most of their own first."""
    own: Counter[str] = Counter()
    total: Counter[str] = Counter()
    for stack, count in stacks.items():
        own[stack[-1]] += count
        for name in set(stack):
            total[name] += count
    samples = sum(stacks.values()) or 1
    made = [Share(name, own[name] / samples, count / samples) for name, count in total.items()]
    return sorted(made, key=lambda one: (-one.own, -one.total, one.name))


def package_shares(stacks: Stacks) -> list[tuple[str, float]]:
    """Return the part of each package: two levels of `pyraft`, one of all others."""
    own: Counter[str] = Counter()
    for stack, count in stacks.items():
        parts = stack[-1].split(".")
        own[".".join(parts[:2]) if parts[0] == "pyraft" else parts[0]] += count
    samples = sum(stacks.values()) or 1
    return [(name, count / samples) for name, count in own.most_common()]
