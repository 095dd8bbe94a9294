"""Targets: the speed that the project promises, and the verdict on a run."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from benchmarks.engines import BEFORE
from benchmarks.measure import RowResult
from benchmarks.table import geometric_mean


@dataclass(frozen=True)
class TargetResult:
    """A promise, the figure that was measured for it, and the limit: at most, or at least if `least`."""

    promise: str
    figure: float
    limit: float
    where: str = ""
    least: bool = False

    @property
    def is_kept(self) -> bool:
        """True if the figure is within the limit."""
        return self.figure >= self.limit if self.least else self.figure <= self.limit


def verdicts(results: Sequence[RowResult]) -> list[TargetResult]:
    """Every promise that these results say anything about."""
    made: list[TargetResult] = []
    hot = [result for result in results if result.row.workload in {"cluster", "rawnode"}]
    several = [result for result in hot if result.row.shape.get("nodes", 1) >= 3]
    made += _mean("C against v3.7.0, geometric mean", hot, "C", "go37", 2.86)
    made += _worst("C against v3.7.0, worst row", hot, "C", "go37", 2.0)
    cluster = _of(results, "cluster")
    made += _mean("C against v3.7.0, geometric mean of cluster", cluster, "C", "go37", 4.0)
    made += _mean("C against raft-rs, geometric mean of cluster", cluster, "C", "rs", 1.18)
    made += _mean("L against v3.7.0, geometric mean of cluster", cluster, "L", "go37", 2.78)
    made += _worst("L against v3.7.0, worst row of cluster", cluster, "L", "go37", 1.67)
    made += _mean("L against raft-rs, geometric mean of cluster", cluster, "L", "rs", 0.91)
    made += _worst("L: idle groups against v3.7.0", _of(results, "groups"), "L", "go37", 1.0)
    made += _mean("I against v3.7.0, geometric mean", hot, "I", "go37", 1.67)
    made += _worst("I against v3.7.0, worst row of n >= 3", several, "I", "go37", 1.0)
    made += _mean("P against v3.7.0, geometric mean", hot, "P", "go37", 0.125)
    made += _worst("P against v3.7.0, worst row", hot, "P", "go37", 0.125)
    made += _worst("C against v3.6.0, worst row", hot, "C", "go36", 1 / 0.9)
    for name in ("C", "L", "I"):
        made += _mean(f"{name} against before, geometric mean", hot, name, BEFORE[name], 1 / 1.03)
    made += _growth(results)
    many = [result for result in _of(results, "groups") if result.row.shape["groups"] == 10_000]
    for name in ("C", "I"):
        made += _worst(f"{name}: 10,000 idle groups against v3.7.0", many, name, "go37", 1.0)
        made += _worst(f"{name}: idle groups against v3.7.0", _of(results, "groups"), name, "go37", 1.0)
        made += _worst(f"{name}: codec against raft_pb2, worst row", _of(results, "codec"), name, "pb2", 5.0)
    return made


def _of(results: Iterable[RowResult], workload: str) -> list[RowResult]:
    return [result for result in results if result.row.workload == workload]


def _ratios(results: Iterable[RowResult], name: str, peer: str) -> list[tuple[float, str]]:
    found = []
    for result in results:
        ratio = result.ratio(name, peer)
        if ratio is not None:
            found.append((ratio, f"{result.row.workload} {result.row.label}"))
    return found


def _mean(promise: str, results: Iterable[RowResult], name: str, peer: str, limit: float) -> list[TargetResult]:
    mean = geometric_mean(ratio for ratio, _ in _ratios(results, name, peer))
    return [] if mean is None else [TargetResult(promise, mean, limit, least=True)]


def _worst(promise: str, results: Iterable[RowResult], name: str, peer: str, limit: float) -> list[TargetResult]:
    ratios = _ratios(results, name, peer)
    if not ratios:
        return []
    figure, where = min(ratios)
    return [TargetResult(promise, figure, limit, where, least=True)]


def _growth(results: Iterable[RowResult]) -> list[TargetResult]:
    rows = [result for result in _of(results, "growth") if not result.refusal]
    made = []
    for name in ("C", "I", "P"):
        times = [timing.median for row in rows if (timing := row.timings.get(name)) is not None and timing.samples]
        if len(times) > 1:
            made.append(TargetResult(f"{name}: slowest log length over the fastest", max(times) / min(times), 1.2))
    return made
