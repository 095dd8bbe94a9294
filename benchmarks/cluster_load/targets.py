"""Judges a run by what the project promises of whole clusters."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from benchmarks.cluster_load.idle_groups import Idle
from benchmarks.cluster_load.measure import Load, Result, Results, Sample
from benchmarks.targets import TargetResult

OURS: Final = "I"


@dataclass
class Run:
    """All that one run has measured."""

    results: Results = field(default_factory=dict)
    syncs_on_critical_path: float | None = None
    idle: Idle | None = None
    failures: list[str] = field(default_factory=list)


def verdicts(run: Run) -> list[TargetResult]:
    """Return every promise that the run says anything about."""
    made: list[TargetResult] = []
    frames = _ours(run.results, Load("put", 64)).median(frames_a_request)
    if frames is not None:
        made.append(TargetResult("frames a write of all nodes, put 64", frames, 0.5))
    if run.syncs_on_critical_path is not None:
        # A half is what a loaded machine may add; two syncs, one after the other, are well above.
        made.append(TargetResult("syncs on the critical path of a write", run.syncs_on_critical_path, 1.5))
    lag = _ours(run.results, Load("put", 256)).lag()
    if lag is not None:
        made.append(TargetResult("p99 lag of the event loops in ms, put 256", lag, 20.0))
    if run.idle is not None:
        which = f"{run.idle.groups:,} idle groups"
        made.append(TargetResult(f"{which}: share that has a leader", run.idle.led / run.idle.groups, 1.0, least=True))
        made.append(TargetResult(f"{which}: cores a host", run.idle.cores, 0.25))
        made.append(TargetResult(f"{which}: frames a second and host", run.idle.frames_a_second, 40.0))
    return made


def frames_a_request(sample: Sample) -> float | None:
    """Return the frames between nodes for each request; None if the system does not tell."""
    return _sum(sample, "sent_frames", "sent_notes")


def syncs_a_request(sample: Sample) -> float | None:
    """Return the syncs of all nodes for each request; None if the system does not tell."""
    return _sum(sample, "log_syncs")


def _sum(sample: Sample, *names: str) -> float | None:
    return sum(sample.figures[name] for name in names) if names[0] in sample.figures else None


def _ours(results: Results, load: Load) -> Result:
    return results.get(load, {}).get(OURS, Result())
