"""Run: one seed from beginning to end, and the search for a smaller run that fails.

faults and the operator's work ─> inspection of what mistakes have left ─> repair ─> inspection
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from functools import partial
from random import Random
from typing import Final, cast

from pyraft.host import GroupOptions
from pyraft.service import Service
from rafttest.host_sim.thresholds import draw_thresholds, is_small, lowered
from rafttest.replica_sim.faults import Nemesis
from rafttest.replica_sim.inspection import inspect
from rafttest.replica_sim.judge import Judge
from rafttest.replica_sim.load import Load, Numbers
from rafttest.replica_sim.mistakes import Mistakes
from rafttest.replica_sim.names import Names
from rafttest.replica_sim.options import FAULTS, TICK_SECONDS, Options, draw_options, with_small_sizes
from rafttest.replica_sim.procedures import Procedures
from rafttest.replica_sim.repair import Repair, explain
from rafttest.replica_sim.site import Site
from rafttest.service.cluster import _Loop
from rafttest.service.judged import Result, run_judged
from rafttest.service.replicas import Replicas
from rafttest.sim.reduce import Reducer
from rafttest.sim.seed import Seed

_FAULTS_END_SECONDS: Final = 90.0
_SETTLE_SECONDS: Final = 2.0
_CALLERS: Final = 2
_MOST_RUNS: Final = 30


class ReplicasRun(Seed):
    """A run of replicas."""

    def options(self) -> Options:
        """Return the options of the run. Raises ValueError for an unknown fault."""
        drawn = draw_options(Random(f"{self.seed} options"))
        if is_small(self.seed):
            drawn = with_small_sizes(drawn)
        seconds = self.seconds(drawn.seconds, TICK_SECONDS)
        return replace(drawn, seconds=seconds, faults=self.faults(drawn.faults, FAULTS))


def simulate(one: ReplicasRun, keeps_all: bool = False) -> Result:
    """Run a seed: faults first, then a time without. It stops at the first violation."""
    options = one.options()
    judge = Judge(options.is_careless)
    names = Names(Random(f"{one.seed} names"))
    play = partial(_play, one.seed, options, judge, names)
    thresholds = draw_thresholds(one.seed) if "thresholds" in options.faults else {}
    with names.in_use(), lowered(thresholds):
        return run_judged(
            play, judge, options, law_of=lambda _: "T6", keeps_all=keeps_all, seed=one.seed, latency=options.latency
        )


async def _play(seed: int, options: Options, judge: Judge, names: Names) -> None:
    threads = Random(f"{seed} threads")
    cast(_Loop, asyncio.get_running_loop()).thread_seconds = lambda: threads.random() * options.thread_seconds
    group = GroupOptions(
        election_ticks=5, request_seconds=2.0, snapshot_entries=options.snapshot_entries, catch_up_entries=3
    )
    cluster = Replicas(Service(Numbers), options.listed, group, has_names=True, tick_seconds=TICK_SECONDS)
    cluster.wrote = partial(judge.see_write, cluster)
    names.replicas = cluster.all
    load = Load(cluster, judge)
    async with asyncio.TaskGroup() as tasks:
        nemesis = Nemesis(cluster, judge, names, tasks, Random(f"{seed} faults"))
        site = Site(cluster, judge, nemesis, Random(f"{seed} operator"))
        callers = [tasks.create_task(load.call_at_random(Random(f"{seed} {n}"))) for n in range(_CALLERS)]
        callers.append(tasks.create_task(load.probe()))
        await _operate(site, load, options)
        for caller in callers:
            caller.cancel()


async def _operate(site: Site, load: Load, options: Options) -> None:
    Procedures(site, options.is_careless)
    if options.is_careless:
        Mistakes(site)
    try:
        await asyncio.wait_for(site.nemesis.run(options.faults, options.seconds), options.seconds + _FAULTS_END_SECONDS)
    except TimeoutError:
        await explain(site)
        site.judge.report("T5", "a procedure of the manual does not end")
        return
    if options.is_careless:
        await asyncio.sleep(_SETTLE_SECONDS)
        if not await inspect(site, load):
            site.judge.note("the check is red", "checks red after mistakes")
    if await Repair(site, options.is_careless).run():
        for replica in site.cluster.all:
            await load.read(replica)
        await inspect(site, load)


def shrink(one: ReplicasRun, law: str) -> ReplicasRun:
    """Return the smallest run that breaks `law` as this one does, as far as a few attempts show."""

    def law_of(other: ReplicasRun) -> str:
        violation = simulate(other).violation
        return violation.law if violation is not None else ""

    reducer = Reducer(law, law_of, _MOST_RUNS)
    one = reducer.drop(one, list(one.options().faults))
    return reducer.shorten(one, 5, round(one.options().seconds / TICK_SECONDS))
