"""Runs one deployment seed from beginning to end, and shrinks a failing run.

faults and operator actions ─> checks of what mistakes have left ─> repair
    ─> low disk space, a deploy and a corrupted state, if the seed has them, each followed by a repair ─> health check
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from random import Random
from typing import Final, cast

from pyraft.host import GroupOptions
from pyraft.service import Service
from rafttest.seeds.reduce import shrink_faults
from rafttest.seeds.seed import Seed
from rafttest.service.cluster import _Loop
from rafttest.virtual.thresholds import DIGEST_INTERVAL, draw_thresholds, is_small, lowered, one_run_at_a_time
from tests.simulators.deployment.checker import Checker
from tests.simulators.deployment.cluster import Replicas
from tests.simulators.deployment.deploys import Deploys
from tests.simulators.deployment.disks import Disks
from tests.simulators.deployment.dns import Names
from tests.simulators.deployment.faults import Nemesis
from tests.simulators.deployment.health_check import inspect
from tests.simulators.deployment.lost_replicas import expect_lost_ones_stopped
from tests.simulators.deployment.mistakes import Mistakes
from tests.simulators.deployment.operator import Site
from tests.simulators.deployment.options import (
    FAULTS,
    TICK_SECONDS,
    Options,
    draw_options,
    with_deploys_and_disks,
    with_small_sizes,
)
from tests.simulators.deployment.procedures import Procedures
from tests.simulators.deployment.readiness import expect_one_ready, watch_problems
from tests.simulators.deployment.repair import Repair, explain
from tests.simulators.deployment.workload import Load, Numbers
from tests.simulators.service.checked_run import Result, run_checked

_FAULTS_END_SECONDS: Final = 90.0
_SETTLE_SECONDS: Final = 2.0
_CALLERS: Final = 2
_DIGEST_ENTRIES: Final = 16
"""With deploys, members compare their states every this many entries, unless the `thresholds` fault sets the interval.

A run is too short for the real interval.
"""
_EARLY_SNAPSHOTS: Final = {"pyraft.host.snapshots.space.MIN_FREED_BYTES": 100}
"""With small disks, lower this threshold so that a run's short log can trigger an early snapshot."""
_MAX_RUNS: Final = 30

_Trial = Callable[[], Awaitable[None]]
"""An experiment on a healthy, fault-free cluster that also checks its own outcome."""


class ReplicasRun(Seed):
    """Identifies one run of the deployment simulator."""

    def options(self) -> Options:
        """Return the options of the run. Raises ValueError for an unknown fault."""
        drawn = draw_options(Random(f"{self.seed} options"))
        if is_small(self.seed):
            drawn = with_small_sizes(drawn)
        drawn = with_deploys_and_disks(drawn, self.seed)
        seconds = self.seconds(drawn.seconds, TICK_SECONDS)
        return replace(drawn, seconds=seconds, faults=self.faults(drawn.faults, FAULTS))


def simulate(one: ReplicasRun, keeps_all: bool = False) -> Result:
    """Run a seed: a fault phase, and then a fault-free phase. Stop at the first violation."""
    options = one.options()
    checker = Checker(options.is_careless)
    names = Names(Random(f"{one.seed} names"))
    play = partial(_play, one.seed, options, checker, names)
    thresholds = draw_thresholds(one.seed) if "thresholds" in options.faults else {}
    if "deploy" in options.faults:
        thresholds = DIGEST_INTERVAL.at(_DIGEST_ENTRIES) | thresholds
    if "small-disk" in options.faults:
        thresholds |= _EARLY_SNAPSHOTS
    with one_run_at_a_time(), names.in_use(), lowered(thresholds):
        return run_checked(
            play,
            checker,
            options,
            invariant_of=lambda _: "T6",
            keeps_all=keeps_all,
            seed=one.seed,
            latency=options.latency,
        )


async def _play(seed: int, options: Options, checker: Checker, names: Names) -> None:
    threads = Random(f"{seed} threads")
    cast(_Loop, asyncio.get_running_loop()).thread_seconds = lambda: threads.random() * options.thread_seconds
    group = GroupOptions(
        election_ticks=5, request_seconds=2.0, snapshot_entries=options.snapshot_entries, catch_up_entries=3
    )
    cluster = Replicas(Service(Numbers), options.listed, group, has_names=True, tick_seconds=TICK_SECONDS)
    cluster.wrote = partial(checker.see_write, cluster)
    names.replicas = cluster.all
    load = Load(cluster, checker)
    async with asyncio.TaskGroup() as tasks:
        nemesis = Nemesis(cluster, checker, names, tasks, Random(f"{seed} faults"))
        site = Site(cluster, checker, nemesis, Random(f"{seed} operator"))
        callers = [tasks.create_task(load.call_at_random(Random(f"{seed} {n}"))) for n in range(_CALLERS)]
        callers.append(tasks.create_task(load.probe()))
        callers.append(tasks.create_task(watch_problems(site)))
        trials: list[_Trial] = []
        if "small-disk" in options.faults:
            trials.append(partial(Disks(site, Random(f"{seed} disks")).inspect, load))
        if "deploy" in options.faults:
            deploys = Deploys(site, Random(f"{seed} deploys"))
            callers.append(tasks.create_task(deploys.call_at_random()))
            trials += (deploys.deploy, deploys.damage_one)
        await _operate(site, load, options, trials)
        for caller in callers:
            caller.cancel()


async def _operate(site: Site, load: Load, options: Options, trials: list[_Trial]) -> None:
    Procedures(site, options.is_careless)
    if options.is_careless:
        Mistakes(site)
    try:
        await asyncio.wait_for(site.nemesis.run(options.faults, options.seconds), options.seconds + _FAULTS_END_SECONDS)
    except TimeoutError:
        await explain(site)
        site.checker.report("T5", "a procedure of the manual does not end")
        return
    if options.is_careless:
        await asyncio.sleep(_SETTLE_SECONDS)
        await expect_lost_ones_stopped(site, load)
        if not await inspect(site, load):
            site.checker.note("the check is red", "checks red after mistakes")
    else:
        await expect_one_ready(site)
    if not await Repair(site, options.is_careless).run():
        return
    for trial in trials:
        await trial()
        if not await Repair(site, is_careless=False).run():
            return
    for replica in site.cluster.all:
        await load.read(replica)
    await inspect(site, load)


def shrink(one: ReplicasRun, invariant: str) -> ReplicasRun:
    """Return the smallest variant of `one` that still violates `invariant`, within `_MAX_RUNS` attempts."""
    options = one.options()
    ticks = round(options.seconds / TICK_SECONDS)
    return shrink_faults(one, invariant, simulate, faults=list(options.faults), ticks=ticks, most_runs=_MAX_RUNS)
