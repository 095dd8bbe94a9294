"""One cluster of one side: start it, put loads on it, and take a sample of each."""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import replace
from itertools import groupby
from pathlib import Path
from statistics import median
from typing import Final

from benchmarks.versus.cluster import Cluster, ClusterError, Command, Place
from benchmarks.versus.results import Sample
from benchmarks.versus.rows import CALLS, COSTS, CTL, DELETE, FAILOVER, FLEET, GRANT, RESTART, Load
from benchmarks.versus.sides import Answer, Job, Side, client_address, output_of

LATENCY_TIMES: Final = 6
"""A latency is measured so many times as long as a rate."""
_DEFAULT_SNAPSHOTS_TIMES: Final = 72
"""The same with default snapshots, of which raftexample makes less than one a minute."""
_SNAPSHOTS: Final = 5
"""Of each node, while a latency is measured."""
_WARM_UP_SECONDS: Final = 0.7
_FILLING_CLIENTS: Final = 256
_FILLED_KEY: Final = "many-0"
"""One of the keys that the job `fill` writes."""
_RESTART_SECONDS: Final = 30.0
_POLL_SECONDS: Final = 0.005
_CTL_CALLS: Final = 9


def by_cluster(loads: Sequence[Load]) -> list[list[Load]]:
    """Return the loads of one side in lists that can share a cluster. A load that spoils the cluster comes last."""
    ordered = sorted(loads, key=lambda load: (load.setup, load.kind in (FAILOVER, DELETE, GRANT, FLEET)))
    return [list(same) for _, same in groupby(ordered, key=lambda load: load.setup)]


@contextmanager
def started(side: Side, load: Load, seconds: float) -> Iterator[Cluster]:
    """Run a new cluster of a side for a block, with the keys of `load`. Raises ClusterError, OSError."""
    writes = int(load.rate * seconds * LATENCY_TIMES / _SNAPSHOTS)
    flags = side.flags_for_keys(max(1, writes)) if load.forces_snapshots else ()

    def command(place: Place) -> Command:
        usual = side.nodes.command(place)
        return replace(usual, arguments=(*usual.arguments, *flags))

    with (
        tempfile.TemporaryDirectory(prefix="versus-") as folder,
        Cluster(side.nodes.title, command, Path(folder)) as cluster,
    ):
        if load.keys:
            fill = Job("fill", _FILLING_CLIENTS, load.value_bytes, 0, 0, load.keys)
            _run_job(side, load, cluster.places[cluster.leader(side.nodes.leader)], fill)
        yield cluster


def job_of(load: Load, seconds: float) -> Job:
    """Return what the clients do for a load, if a rate is measured for `seconds`. Percentiles have the same job."""
    times = _DEFAULT_SNAPSHOTS_TIMES if load.default_snapshots else LATENCY_TIMES
    kind, length = ("fixed_rate", seconds * times) if load.rate else (load.kind, seconds)
    warm_up = min(seconds, _WARM_UP_SECONDS)
    job = Job(kind, load.clients, load.value_bytes, warm_up, length, load.keys, load.rate, load.at_follower)
    return replace(job, batch=load.batch, leases=load.leases, watches=load.watches)


def measure(side: Side, loads: Sequence[Load], seconds: float, step: Callable[[str], None]) -> dict[Load, Sample]:
    """Start a cluster, write its keys, and put each load on it. Raises ClusterError, OSError."""
    samples = {}
    answers: dict[Job, Answer] = {}
    with started(side, loads[0], seconds) as cluster:
        for load in loads:
            step(f"{load.side}: {load.label}")
            job = job_of(load, seconds)
            if job not in answers:
                run = {FAILOVER: _failover, RESTART: _restart, CTL: _ctl}.get(load.kind, steady)
                answers[job] = run(side, cluster, load, job)
            answer = answers[job]
            figure = answer["microseconds" if load.kind in COSTS else load.kind if load.is_time else "a_second"]
            samples[load] = Sample(figure, answer.get("microseconds"), answer.get("snapshots"))
    return samples


def steady(side: Side, cluster: Cluster, load: Load, job: Job) -> Answer:
    """Put a job on its node. Add to its answer the `microseconds` for a request, and at a fixed rate the `snapshots`.

    For one of COSTS, the client takes the `microseconds`, without its preparations. Raises ClusterError, OSError.
    """

    def used() -> float:
        return sum(cluster.usage(id).cpu_seconds for id in cluster.places)

    def made() -> int:
        return side.snapshots(leader) if job.rate and side.snapshots else 0

    def make_snapshots(place: Place) -> None:
        if load.forces_snapshots and side.make_snapshot:
            warm = time.monotonic() + job.warm_up_seconds
            for number in range(_SNAPSHOTS):
                time.sleep(max(0, warm + (number + 0.5) * job.seconds / _SNAPSHOTS - time.monotonic()))
                side.make_snapshot(place)

    leader = cluster.places[cluster.leader(side.nodes.leader)]
    follower = next(place for place in cluster.places.values() if place is not leader)
    if load.is_cost:
        job = replace(job, nodes=tuple(cluster.process(id).pid for id in cluster.places))
    made_before, used_before = made(), used()
    with ThreadPoolExecutor(len(cluster.places)) as threads:
        asked = threads.map(make_snapshots, cluster.places.values())
        answer = _run_job(side, load, follower if job.at_follower else leader, job)
        snapshots = made() - made_before
        list(asked)  # raises what they have raised
    if load.kind not in CALLS and cluster.leader(side.nodes.leader) != leader.id:  # A caller pays the same at any node.
        raise ClusterError(f"{load.side}: another node was elected meanwhile")
    if load.forces_snapshots and not snapshots:
        raise ClusterError(f"{load.side}: the leader made no snapshot meanwhile")
    microseconds = 1e6 * (used() - used_before) / max(1, answer["requests"])
    return {"microseconds": microseconds, **answer, "snapshots": snapshots if job.rate else None}


def _failover(side: Side, cluster: Cluster, load: Load, job: Job) -> Answer:
    """The client kills the leader itself, so that one clock has both ends of the time."""
    leader = cluster.places[cluster.leader(side.nodes.leader)]
    followers = tuple(client_address(place) for place in cluster.places.values() if place is not leader)
    job = replace(job, process=cluster.process(leader.id).pid, followers=followers)
    return _run_job(side, load, leader, job)


def _restart(side: Side, cluster: Cluster, load: Load, job: Job) -> Answer:
    """Stop a follower, and time it from its next start until it has found a key by a linearizable read."""
    leader = cluster.leader(side.nodes.leader)
    follower = next(place for place in cluster.places.values() if place.id != leader)
    cluster.stop(follower.id)
    began = time.monotonic()
    cluster.start(follower.id)
    while time.monotonic() < began + _RESTART_SECONDS:
        with suppress(OSError):
            if side.has_key(follower, _FILLED_KEY):
                return {RESTART: 1000 * (time.monotonic() - began)}
        cluster.check()
        time.sleep(_POLL_SECONDS)
    raise ClusterError(f"{load.side}: a restarted node has served no key within {_RESTART_SECONDS:.0f} s")


def _ctl(side: Side, cluster: Cluster, load: Load, job: Job) -> Answer:
    """Time some runs of the command line client, which reads a key at the leader."""
    assert side.ctl is not None
    ctl, leader = side.ctl(), cluster.places[cluster.leader(side.nodes.leader)]
    times = []
    for _ in range(_CTL_CALLS):
        began = time.monotonic()
        if len(output_of(ctl, "--endpoints", client_address(leader), "get", _FILLED_KEY)) < load.value_bytes:
            raise ClusterError(f"{load.side}: ctl has not printed the value")
        times.append(time.monotonic() - began)
    return {CTL: 1000 * median(times)}


def _run_job(side: Side, load: Load, place: Place, job: Job) -> Answer:
    """Put a job on a node, and return the answer of its clients. Raises ClusterError if that is an error."""
    answer = side.load(place, job)
    if answer.get("error"):
        raise ClusterError(f"{load.side}: {answer['error']}")
    return answer
