"""Rounds: one system after the other gets a new cluster and all loads, in the opposite order every other round.

Only one cluster runs at a time. A load counts if every request was answered as it should be, if each client reads back
what it wrote last, and if the leader was the same all the time; else it is tried once more.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from statistics import median, quantiles
from types import TracebackType
from typing import Any, Final, cast

from benchmarks.builds import ROOT
from benchmarks.cluster_load.generator import Job, Seen
from benchmarks.cluster_load.histogram import Histogram
from benchmarks.cluster_load.systems.base import Cluster, ClusterError, System
from benchmarks.cluster_load.usage import Usage, usage
from pyraft.host.base.figures import LATE_MILLISECONDS

VALUE_BYTES: Final = 128
_MIN_FOR_QUARTILES: Final = 4
_ATTEMPTS: Final = 2


@dataclass(frozen=True)
class Load:
    """One kind of request by so many clients; `rate` a second, or as fast as they are answered if that is 0."""

    kind: str
    clients: int
    rate: int = 0

    @property
    def label(self) -> str:
        """Its name in tables."""
        return f"{self.kind} {self.rate:,}/s" if self.rate else f"{self.kind} {self.clients:,}"


@dataclass(frozen=True)
class Effort:
    """The length of a measurement, after a warm-up, and the number of rounds."""

    seconds: float
    warm_up_seconds: float
    rounds: int


@dataclass(frozen=True)
class Sample:
    """One load on one system in one round. Latencies in milliseconds, without coordinated omission; memory in bytes."""

    a_second: float
    p50: float
    p99: float
    uncorrected_p99: float
    """As the clients of a closed loop saw it."""
    cpu_microseconds: Mapping[str, float]
    """Of the leader, of a follower, and of the client, for each request."""
    figures: Mapping[str, float]
    """The work of all nodes for each request, by the names in `pyraft.host.base.figures`."""
    ticks: Mapping[str, float]
    """The ticks of all nodes, and how many were late by more than so many milliseconds."""
    resident_bytes: int
    """Of the leader, at the end."""
    unsent: int
    generator_busy: float
    latencies: Mapping[int, int]


@dataclass
class Result:
    """One load on one system."""

    samples: list[Sample] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)

    def median(self, figure: Callable[[Sample], float | None]) -> float | None:
        """Return the median over the rounds of what `figure` finds; None if it finds nothing."""
        found = [value for sample in self.samples if (value := figure(sample)) is not None]
        return median(found) if found else None

    @property
    def a_second(self) -> float | None:
        """The median of the requests a second; None if there is no sample."""
        return self.median(lambda sample: sample.a_second)

    @property
    def spread(self) -> float:
        """Inter-quartile range over the median of the requests a second; of few rounds the whole range."""
        rates = [sample.a_second for sample in self.samples]
        low, high = min(rates), max(rates)
        if len(rates) >= _MIN_FOR_QUARTILES:
            low, _, high = quantiles(rates, n=4, method="inclusive")
        return (high - low) / (median(rates) or 1)

    def lag(self) -> float | None:
        """Return the milliseconds by which at most one tick in a hundred was late; None if the system does not tell.

        Limits are as coarse as LATE_MILLISECONDS; beyond the last one it is infinite.
        """
        ticks = sum(sample.ticks.get("ticks", 0) for sample in self.samples)
        if not ticks:
            return None
        for limit in LATE_MILLISECONDS:
            if sum(sample.ticks[f"ticks_late_{limit}_ms"] for sample in self.samples) <= ticks / 100:
                return float(limit)
        return float("inf")


Results = dict[Load, dict[str, Result]]
"""By load and name of the system."""


class Generator:
    """The load generator's process, for one load. Use it in a `with` block."""

    def __init__(self, job: Job) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-P", "-m", "benchmarks.cluster_load.generator"],
            env=os.environ | {"PYTHONPATH": str(ROOT)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self._send(json.dumps(asdict(job)))

    def __enter__(self) -> Generator:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._process.kill()
        self._process.communicate()

    def ask(self, word: str = "") -> Any:
        """Send `word`, if there is one, and return what is answered. Raises ClusterError."""
        if word:
            self._send(word)
        assert self._process.stdout is not None
        line = self._process.stdout.readline()
        answer = json.loads(line) if line else {"error": "the load generator has ended"}
        if isinstance(answer, dict) and "error" in answer:
            raise ClusterError(str(answer["error"]))
        return answer

    def _send(self, line: str) -> None:
        assert self._process.stdin is not None
        with suppress(BrokenPipeError):  # its answer tells why
            self._process.stdin.write(f"{line}\n")
            self._process.stdin.flush()


def measure(systems: Sequence[System], loads: Sequence[Load], effort: Effort, step: Callable[[str], None]) -> Results:
    """Measure every load on every system. `step` is called with what comes next."""
    results: Results = {load: {system.name: Result() for system in systems} for load in loads}
    for turn in range(effort.rounds):
        for system in systems if turn % 2 == 0 else reversed(systems):
            _measure_system(system, loads, effort, results, step)
    return results


def _measure_system(
    system: System, loads: Sequence[Load], effort: Effort, results: Results, step: Callable[[str], None]
) -> None:
    """Start a cluster, and put every load on it."""
    left = list(loads)
    step(f"{system.name}: starting")
    try:
        with tempfile.TemporaryDirectory(prefix="cluster_load-") as folder, Cluster(system, Path(folder)) as cluster:
            while left:
                step(f"{system.name}: {left[0].label}")
                _measure_again(cluster, left[0], effort, results[left[0]][system.name])
                del left[0]
    except (ClusterError, OSError) as error:
        for load in left:
            results[load][system.name].failures.append(str(error))


def _measure_again(cluster: Cluster[System], load: Load, effort: Effort, result: Result) -> None:
    """Measure a load, a second time if the first does not count."""
    for _ in range(_ATTEMPTS):
        try:
            result.samples.append(measure_load(cluster, load, effort))
            return
        except (ClusterError, OSError) as error:
            failure = str(error)
            cluster.check()
    result.failures.append(failure)


def measure_load(
    cluster: Cluster[System], load: Load, effort: Effort, during: Callable[[], None] = lambda: None
) -> Sample:
    """Put a load on the leader of a cluster. `during` is called once all clients are ready.

    Raises ClusterError or OSError if it does not count.
    """
    leader = cluster.leader()
    requests, place = cluster.system.requests, cluster.places[leader]
    address = place.stream if requests.is_stream else place.client
    job = Job(
        requests.name, address, load.kind, load.clients, load.rate, effort.seconds, effort.warm_up_seconds, VALUE_BYTES
    )
    with Generator(job) as generator:
        generator.ask()
        before = usage(cluster)
        during()
        seen = Seen(**generator.ask("run"))
        after = usage(cluster)
        generator.ask("check")
    if cluster.leader() != leader:
        raise ClusterError("another node was elected meanwhile")
    return _sample(load, seen, {id: after[id].since(before[id]) for id in after}, leader)


def _sample(load: Load, seen: Seen, used: Mapping[int, Usage], leader: int) -> Sample:
    latencies = Histogram({int(latency): count for latency, count in seen.latencies.items()})
    honest = latencies if load.rate else latencies.corrected()
    requests = max(1, seen.requests)
    followers = [one.cpu_seconds for id, one in used.items() if id != leader]
    cpu_seconds = {
        "leader": used[leader].cpu_seconds,
        "follower": sum(followers) / len(followers),
        "client": seen.cpu_seconds,
    }
    names = {name for one in used.values() for name in one.figures}
    sums = {name: sum(one.figures.get(name, 0) for one in used.values()) for name in sorted(names)}
    return Sample(
        a_second=seen.a_second,
        p50=honest.percentile(50),
        p99=honest.percentile(99),
        uncorrected_p99=latencies.percentile(99),
        cpu_microseconds={role: 1e6 * seconds / requests for role, seconds in cpu_seconds.items()},
        figures={name: total / requests for name, total in sums.items() if not name.startswith("ticks")},
        ticks={name: total for name, total in sums.items() if name.startswith("ticks")},
        resident_bytes=used[leader].resident_bytes,
        unsent=seen.unsent,
        generator_busy=seen.busy,
        latencies=cast(Mapping[int, int], latencies.as_dict()),
    )
