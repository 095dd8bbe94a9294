"""One run: faults, then catching up under load, then a trial, then the replays."""

from __future__ import annotations

import asyncio
import logging
import os
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from typing import Final
from unittest.mock import patch

from pyraft.host import Limits
from pyraft.io import network
from pyraft.net.tcp import TcpStreams
from pyraft.util.system import System
from raftpb import ConfChange, ConfChangeType, ConfChangeV2
from rafttest.seeds.violation import Violation, demand
from rafttest.virtual.process import PROCESS
from rafttest.virtual.thresholds import lowered

from .cluster import Cluster
from .faults import Faults
from .options import TRIALS, Options
from .plain import STEPS
from .trials import Trials
from .world import World

CATCH_UP_SECONDS: Final = 40.0
"""Enough to notice a dead connection (12 s), to dial again, to elect a leader and to send a snapshot."""
_MEMORY: Final = "/dev/shm"

COVERAGE_POINTS: Final = (
    "power losses after appends had left, before their sync",
    "power losses of a needed follower before its sync",
    *(f"deaths after {step}" for step in STEPS),
    "kills",
    "power losses",
    "blackouts",
    "unsynced saves lost",
    "links slowed down",
    "disks slowed down",
    "connections silenced",
    "snapshots interrupted",
    "writes acknowledged",
    "large writes acknowledged",
    "entries overwritten",
    "configurations with learners",
    "joint configurations",
    "joiners that began with a snapshot",
    "snapshots with every=",
    "snapshots without every=",
    "snapshots of an earlier state",
    "snapshots in several pieces",
    "starts from a snapshot file of several pieces",
    "received snapshots that end below the log's end",
    "received snapshots with other members that wait",
    "durable states behind the snapshot at a start",
    "durable states ahead of the snapshot at a start",
    "calls of make_snapshot",
    "calls of keep_snapshot",
    "calls of begin_snapshot",
    "reads answered",
    "bursts and storms among faults",
    "moves among faults",
    "full queues",
    *(f"trials: {name}" for name in TRIALS),
    "bursts above the default of queued_messages",
    "measured files that are mostly entries",
    "replays across a restart",
    "replays of a life in several segments",
)
"""What a series of seeds must have met, or it has proved too little."""


@dataclass(frozen=True, slots=True)
class Result:
    violation: Violation | None
    counts: Counter[str]
    trace: list[str]


def missing_points(counts: Counter[str]) -> list[str]:
    return [point for point in COVERAGE_POINTS if not counts[point]]


def run(options: Options) -> Result:
    """Run a seed. The same options give the same trace."""
    world = World(options)
    system = System(Random(options.seed), world.network.make_socket)
    with (
        tempfile.TemporaryDirectory(dir=_MEMORY if os.access(_MEMORY, os.W_OK) else None) as home,
        patch.object(network, "TcpStreams", partial(TcpStreams, system=system)),
        _logging_to(world),
        _thresholds(options),
    ):
        cluster = Cluster(world, Path(home))
        try:
            world.start_task(_play(world, cluster))
            world.loop.run_until_complete(world.ended)
            return Result(world.violation, world.counts.copy(), world.trace.copy())
        finally:
            world.close()
            cluster.close()


@contextmanager
def _thresholds(options: Options) -> Iterator[None]:
    """Lower the size thresholds of `pyraft.io` for a run, if its options say so."""
    has_large_data = options.snapshot_bytes or "large-entry" in options.faults or options.burst_bytes >= 1000
    piece_bytes = 20_000 if has_large_data else 100
    small = {
        "pyraft.io.pieces.PIECE_BYTES": piece_bytes,
        "pyraft.io.send_queue.PIECE_BYTES": piece_bytes,
        "pyraft.io.link._BYTES_WITHOUT_PAUSE": 300,
        "pyraft.io.snapshot_files.INLINE_BYTES": 40,
        "pyraft.io.snapshot_files._STEP_BYTES": 100_000 if options.snapshot_bytes else 32,
        "pyraft.io.storage._STEP_ENTRIES": 3,
        "pyraft.io.storage._STEP_BYTES": 1000,
    }
    with lowered(small if options.has_small_thresholds else {}):
        yield


async def _play(world: World, cluster: Cluster) -> None:
    for _ in range(world.options.founders):
        cluster.add_machine()
    writer = world.start_task(cluster.repeat(cluster.write, world.options.write_seconds))
    reader = world.start_task(cluster.repeat(cluster.read, world.options.read_seconds))
    faults = Faults(world, cluster)
    faults.begin(world.options.faults)
    await asyncio.sleep(world.options.seconds)
    await faults.end()
    world.note("the faults are over")

    # A member that only ever gets snapshots makes progress, too. It has caught up when it answers a write.
    last_tag = cluster.last_tag
    await _wait_for_members(world, cluster, "answered no new write", lambda one: one.last_acknowledged > last_tag)
    reader.cancel()
    await _read_at_all_members(world, cluster)
    writer.cancel()
    await _add_last_member(world, cluster)
    await _wait_for_members(world, cluster, "not applied all", lambda one: one.state == world.checker.newest)
    for id in cluster.members():
        world.checker.ended(id, cluster.programs[id].state)
    if world.options.trial is not None:
        await _run_trial(world, cluster)
    for disk in cluster.disks.values():
        disk.check_copy()
    for recorder in cluster.recorders.values():
        recorder.replay()
    for failure in world.loop.find_failures():
        raise failure.get("exception") or RuntimeError(failure["message"])
    world.end()


async def _read_at_all_members(world: World, cluster: Cluster) -> None:
    last_tag = cluster.last_tag
    reader = world.start_task(cluster.repeat(cluster.read, 0.05))
    await _wait_for_members(world, cluster, "answered no new read", lambda one: one.reads.last_answered > last_tag)
    reader.cancel()


async def _run_trial(world: World, cluster: Cluster) -> None:
    if "silence-connections" in world.options.faults:
        await asyncio.sleep(1.5 * Limits().ping_seconds)  # until the unused ones among them are given up, too
    await _read_at_all_members(world, cluster)
    leader = cluster.leader()
    if leader is None:
        raise Violation("catch-up", "the group has lost its leader without a fault")
    await Trials(world, cluster, leader).run()


async def _add_last_member(world: World, cluster: Cluster) -> None:
    """Add a learner while nobody writes: no count of entries will then bring the snapshot that it needs."""
    id = cluster.add_machine()
    deadline = world.loop.now + CATCH_UP_SECONDS
    while id not in cluster.members():
        demand(world.loop.now < deadline, "catch-up", f"node {id} was not added in {CATCH_UP_SECONDS:.0f} s")
        if leader := cluster.leader():
            is_joint = bool(leader.conf_state.voters_outgoing)
            leader.change(ConfChangeV2() if is_joint else ConfChange(ConfChangeType.ConfChangeAddLearnerNode, id))
        await asyncio.sleep(0.5)


async def _wait_for_members(world: World, cluster: Cluster, problem: str, is_done: Callable[..., bool]) -> None:
    deadline = world.loop.now + CATCH_UP_SECONDS
    while True:
        await asyncio.sleep(0.1)
        members = cluster.members() or list(cluster.machines)
        late = [id for id in members if id not in cluster.programs or not is_done(cluster.programs[id])]
        if not late:
            return
        if world.loop.now > deadline:
            for program in cluster.programs.values():
                world.note(f"{program.node.status()!r:.1500}")
            raise Violation("catch-up", f"nodes {late} have {problem} in {CATCH_UP_SECONDS:.0f} s without faults")


class _TraceHandler(logging.Handler):
    """Adds the warnings of living processes to the trace. A logged exception ends the run."""

    def __init__(self, world: World) -> None:
        super().__init__(logging.WARNING)
        self._world = world

    def emit(self, record: logging.LogRecord) -> None:
        process = PROCESS.get()
        if process is not None and process.is_alive:
            self._world.note(f"node {process.machine} logs: {record.getMessage()}")
            if "Limits.queued_" in record.getMessage():
                self._world.count("full queues")
            if record.exc_info:
                self._world.end(record.exc_info[1])


@contextmanager
def _logging_to(world: World) -> Iterator[None]:
    logger = logging.getLogger("pyraft")
    with patch.object(logger, "handlers", [_TraceHandler(world)]), patch.object(logger, "propagate", False):
        yield
