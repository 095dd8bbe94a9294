"""One cluster of one side: start it, put loads on it, and take a sample of each."""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from itertools import groupby
from pathlib import Path
from typing import Final

from benchmarks.versus.cluster import Cluster, ClusterError, Place
from benchmarks.versus.results import Sample
from benchmarks.versus.rows import FAILOVER, TAIL, Load
from benchmarks.versus.sides import Answer, Job, Side, client_address

TAIL_TIMES: Final = 6
"""A p99.9 is measured so many times as long as a rate."""
_WARM_UP_SECONDS: Final = 0.7
_FILLING_CLIENTS: Final = 256


def by_cluster(loads: Sequence[Load]) -> list[list[Load]]:
    """Return the loads of one side in lists that can share a cluster: with the same keys, and a failover last."""
    ordered = sorted(loads, key=lambda load: (load.keys, load.kind == FAILOVER))
    return [list(same) for _, same in groupby(ordered, key=lambda load: load.keys)]


@contextmanager
def started(side: Side) -> Iterator[Cluster]:
    """Run a new cluster of a side for a block. Raises ClusterError."""
    with (
        tempfile.TemporaryDirectory(prefix="versus-") as folder,
        Cluster(side.nodes.title, side.nodes.command, Path(folder)) as cluster,
    ):
        yield cluster


def job_of(load: Load, seconds: float) -> Job:
    """Return what the clients do for a load, if a rate is measured for `seconds`."""
    length = seconds * TAIL_TIMES if load.kind == TAIL else seconds
    return Job(load.kind, load.clients, load.value_bytes, min(seconds, _WARM_UP_SECONDS), length, load.keys)


def measure(side: Side, loads: Sequence[Load], seconds: float, step: Callable[[str], None]) -> dict[Load, Sample]:
    """Start a cluster, write its keys, and put each load on its leader. Raises ClusterError, OSError."""
    samples = {}
    with started(side) as cluster:
        if (first := loads[0]).keys:
            fill = Job("fill", _FILLING_CLIENTS, first.value_bytes, 0, 0, first.keys)
            run_job(side, first, cluster.places[cluster.leader(side.nodes.leader)], fill)
        for load in loads:
            step(f"{load.side}: {load.label}")
            job = job_of(load, seconds)
            samples[load] = (_failover if load.kind == FAILOVER else _steady)(side, cluster, load, job)
    return samples


def _steady(side: Side, cluster: Cluster, load: Load, job: Job) -> Sample:
    def used() -> float:
        return sum(cluster.usage(id).cpu_seconds for id in cluster.places)

    def snapshot_halfway(place: Place) -> None:
        if load.kind == TAIL and side.make_snapshot:
            time.sleep(job.warm_up_seconds + job.seconds / 2)
            side.make_snapshot(place)

    leader = cluster.places[cluster.leader(side.nodes.leader)]
    made, before = side.snapshots(leader) if side.snapshots else 0, used()
    with ThreadPoolExecutor(len(cluster.places)) as threads:
        asked = threads.map(snapshot_halfway, cluster.places.values())
        answer = run_job(side, load, leader, job)
        list(asked)  # raises what they have raised
    if cluster.leader(side.nodes.leader) != leader.id:
        raise ClusterError(f"{load.side}: another node was elected meanwhile")
    return Sample(
        answer["ms" if load.is_time else "a_second"],
        1e6 * (used() - before) / max(1, answer["requests"]),
        answer.get("longest_ms"),
        side.snapshots(leader) - made if side.snapshots else None,
    )


def _failover(side: Side, cluster: Cluster, load: Load, job: Job) -> Sample:
    """The client kills the leader itself, so that one clock has both ends of the time."""
    leader = cluster.places[cluster.leader(side.nodes.leader)]
    followers = tuple(client_address(place) for place in cluster.places.values() if place is not leader)
    job = replace(job, process=cluster.process(leader.id).pid, followers=followers)
    return Sample(run_job(side, load, leader, job)["ms"])


def run_job(side: Side, load: Load, place: Place, job: Job) -> Answer:
    """Put a job on a node, and return the answer of its clients. Raises ClusterError if that is an error."""
    answer = side.load(place, job)
    if answer.get("error"):
        raise ClusterError(f"{load.side}: {answer['error']}")
    return answer
