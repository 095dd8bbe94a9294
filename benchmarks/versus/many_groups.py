"""Many groups: what it takes three hosts with default options to serve thousands of groups.

    python -m benchmarks.versus.many_groups [--groups 10000] [--interpreted] [--before CHECKOUT]

Each step lasts until a write to every group is applied: the first start, a kill of one host, its return, and a kill and
restart of all. It runs with a tenth of the groups first, to compare with. Meanwhile each host is asked for /-/health
at its admin port. The exit code is 1 if a target is missed.
"""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks.builds import ROOT, NotBuiltError
from benchmarks.versus.asking import ask
from benchmarks.versus.cluster import Cluster, ClusterError, Command, Place
from benchmarks.versus.ours import Build, build_of, frames_sent

_MAX_SECONDS: Final = 120.0
_MAX_TIMES: Final = 15.0
_MAX_KIB: Final = 40.0
_MAX_SHARE: Final = 0.65
_MAX_ANSWER_SECONDS: Final = 1.0
_PROGRESS_SECONDS: Final = 10.0
_IDLE_SECONDS: Final = 5.0


@dataclass(frozen=True)
class Step:
    """The time until all groups have served, and the processor time of all hosts until they rest again."""

    seconds: float
    cpu_seconds: float


@dataclass(frozen=True)
class Result:
    """One run. `share`: the largest part of the killed host's groups that one survivor took."""

    steps: Mapping[str, Step]
    share: float
    resident_bytes: int
    """The most that a host had at the end of a step."""
    answer_seconds: float
    """The longest that an admin port took to answer."""


class Run:
    """Three hosts with so many groups, on their way through the steps."""

    def __init__(self, cluster: Cluster, groups: int, timeout: float) -> None:
        self._cluster = cluster
        self._groups = groups
        self._timeout = timeout
        self._question = 0
        self._resident_bytes = 0
        self._answer_seconds = 0.0

    def measure(self) -> Result:
        """Go through the steps. Raises ClusterError."""
        cluster = self._cluster
        steps = {"start": self._step("start", (1, 2, 3))}
        before = {id: self._figure(id, "leads") for id in cluster.nodes}
        victim = max(before, key=before.__getitem__)
        survivors = [id for id in cluster.nodes if id != victim]
        cluster.kill(victim)
        steps["kill"] = self._step("kill", survivors[:1], dead=victim)  # the worst case for the spread
        share = max(self._figure(id, "leads") - before[id] for id in survivors) / before[victim]
        steps["return"] = self._step("return", (victim,))
        for id in cluster.nodes:
            cluster.kill(id)
        steps["restart"] = self._step("restart", (1, 2, 3))
        cores, frames = self._idle_cost()
        logs = (place.directory / "log" for place in cluster.places.values())
        warnings = sum(log.read_text(encoding="utf-8").count(" WARNING ") for log in logs)
        self._say(f"at rest {cores:.3f} processors and {frames:.0f} frames a second a host; {warnings} warnings in all")
        return Result(steps, share, self._resident_bytes, self._answer_seconds)

    def _idle_cost(self) -> tuple[float, float]:
        """Return the most processors and the most frames a second that a host takes while nobody asks it."""
        used = self._cpu_seconds()
        before = {id: self._metrics(id) for id in used}
        time.sleep(_IDLE_SECONDS)
        cores = max(now - used[id] for id, now in self._cpu_seconds().items()) / _IDLE_SECONDS
        rates = []
        for id, earlier in before.items():
            later = self._metrics(id)
            seconds = later["seconds"] - earlier["seconds"]
            if seconds <= 0:
                raise ClusterError(f"host {id} has reported nothing for {_IDLE_SECONDS:.0f} s")
            rates.append((frames_sent(later) - frames_sent(earlier)) / seconds)
        return cores, max(rates)

    def _step(self, name: str, writers: Sequence[int], dead: int = 0) -> Step:
        """Start the hosts that do not run, except `dead`, and have `writers` share the writes to all groups."""
        self._question += 1
        used, began = self._cpu_seconds(), time.monotonic()
        for id, place in self._cluster.places.items():
            first = writers.index(id) if id in writers else self._groups
            (place.directory / "ask.part").write_text(f"{self._question} {first} {len(writers)}", encoding="utf-8")
            (place.directory / "ask.part").replace(place.directory / "ask")
        for id in self._cluster.nodes.keys() - {dead, *self._cluster.running()}:
            (self._cluster.places[id].directory / "figures.json").unlink()
            self._cluster.start(id)
        self._until(name, began, lambda one: self._figure(one, "served") == self._question)
        seconds = time.monotonic() - began
        self._until(f"{name}, served", began, lambda one: self._figure(one, "awake") == 0)
        cpu_seconds = sum(now - used.get(id, 0.0) for id, now in self._cpu_seconds().items())
        resident = max(self._cluster.usage(id).resident_bytes for id in self._cluster.running())
        self._resident_bytes = max(self._resident_bytes, resident)
        self._say(f"{name}: served after {seconds:.1f} s; {cpu_seconds:.1f} s of processor, {resident >> 20} MiB")
        return Step(seconds, cpu_seconds)

    def _until(self, name: str, began: float, holds: Callable[[int], bool]) -> None:
        reported_at = time.monotonic()
        while not all(map(holds, self._cluster.running())):
            self._cluster.check()
            self._ask_admin_ports()
            now = time.monotonic()
            if now - began > self._timeout:
                raise ClusterError(f"{name}: not done after {self._timeout:.0f} s\n{self._cluster.tail(1)}")
            if now - reported_at > _PROGRESS_SECONDS:
                reported_at, hosts = now, self._cluster.running()
                leads, awake = ([self._figure(id, figure) for id in hosts] for figure in ("leads", "awake"))
                self._say(f"  {name}, {now - began:.0f} s: they lead {leads}, and {awake} do not rest")
            time.sleep(0.1)

    def _ask_admin_ports(self) -> None:
        for id in self._cluster.running():
            has_started = self._figure(id, "served") >= 0
            began = time.monotonic()
            try:
                ask(self._cluster.places[id].client, "/-/health", seconds=self._timeout)
            except ConnectionRefusedError:
                if has_started:
                    raise
            self._answer_seconds = max(self._answer_seconds, time.monotonic() - began)

    def _figure(self, id: int, name: str) -> int:
        """Return a figure of a host; -1 while it opens its groups."""
        try:
            return int(self._metrics(id)[name])
        except FileNotFoundError:
            return -1

    def _metrics(self, id: int) -> dict[str, float]:
        path = self._cluster.places[id].directory / "figures.json"
        return dict(json.loads(path.read_text(encoding="utf-8")))

    def _cpu_seconds(self) -> dict[int, float]:
        return {id: self._cluster.usage(id).cpu_seconds for id in self._cluster.running()}

    def _say(self, text: str) -> None:
        print(f"{self._groups:>6,} groups  {text}", flush=True)


def measure(build: Build, groups: int, timeout: float) -> Result:
    """Start three hosts, and go through the steps. Raises ClusterError, OSError."""

    def command(place: Place) -> Command:
        peers = [f"{host}:{port}" for host, port in place.peers.values()]
        admin = f"{place.client[0]}:{place.client[1]}"
        return build.command("many_node.py", str(place.id), str(groups), admin, *peers)

    with (
        tempfile.TemporaryDirectory(prefix="many_groups-") as folder,
        Cluster(f"{groups:,} groups", command, Path(folder)) as cluster,
    ):
        return Run(cluster, groups, timeout).measure()


def check_targets(few: Result, many: Result, more_groups: int, before: Result | None = None) -> bool:
    """Print each target with what was measured; return True if all are met."""
    rows = []
    for name in ("start", "restart"):
        times = many.steps[name].cpu_seconds / few.steps[name].cpu_seconds
        rows.append((f"seconds until all serve, {name}", many.steps[name].seconds, _MAX_SECONDS))
        rows.append((f"times the processor time of a tenth of the groups, {name}", times, _MAX_TIMES))
        if before is not None:
            part = many.steps[name].seconds / before.steps[name].seconds
            print(f"{part:14.2f}  of the time of the other checkout, {name}")
    rows.append(("seconds for an answer of an admin port", many.answer_seconds, _MAX_ANSWER_SECONDS))
    rows.append(
        ("KiB for each further group", (many.resident_bytes - few.resident_bytes) / more_groups / 1024, _MAX_KIB)
    )
    rows.append(("share of the killed host's groups that one survivor took", many.share, _MAX_SHARE))
    for text, value, most in rows:
        print(f"{'ok    ' if value <= most else 'MISSED'} {value:7.2f}  at most {most:<5g} {text}")
    return all(value <= most for _, value, most in rows)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command; return its exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--groups", type=int, default=10_000, metavar="N", help="default: %(default)s")
    parser.add_argument("--interpreted", action="store_true", help="do not compile, and do not build uvloop")
    parser.add_argument("--patience", type=float, default=600.0, metavar="SECONDS", help="for a step (%(default)s)")
    parser.add_argument("--before", type=Path, metavar="CHECKOUT", help="also measure that checkout")
    options = parser.parse_args(arguments)
    if options.groups < 100:
        parser.error("expected at least 100 groups")
    build = build_of(ROOT, interpreted=options.interpreted)
    try:
        build.make()
        few, many = (measure(build, groups, options.patience) for groups in (options.groups // 10, options.groups))
        before = None
        if options.before is not None:
            other = build_of(options.before.resolve(), interpreted=options.interpreted)
            before = measure(other, options.groups, options.patience)
    except (NotBuiltError, ClusterError, OSError) as error:
        print(error, file=sys.stderr)
        return 2
    return 0 if check_targets(few, many, options.groups - options.groups // 10, before) else 1


if __name__ == "__main__":
    sys.exit(main())
