"""Run: one seed from beginning to end, and the search for a smaller run that fails."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import count
from random import Random
from typing import Final, cast

from pyraft.host import GroupOptions
from pyraft.service import HostError, Service, State, command, query
from rafttest.replica_sim.faults import FAULTS, TICK_SECONDS, Nemesis, Options, draw_options
from rafttest.replica_sim.laws import Judge, has_quorum
from rafttest.service.cluster import _Loop
from rafttest.service.judged import Result, run_judged
from rafttest.service.replicas import Replica, Replicas
from rafttest.sim.reduce import Reducer
from rafttest.sim.seed import Seed

_READY_SECONDS: Final = 15.0
_REFUSED_SECONDS: Final = 50.0
"""The same while a removed volume is mounted: one without a log hears of that only after 30 s."""
_FAULTS_END_SECONDS: Final = 120.0
_MOST_RETURNS: Final = 10
_CALLERS: Final = 2
_MOST_RUNS: Final = 30


class Numbers(State):
    """The state of the service."""

    values: list[int] = []  # noqa: RUF012

    @command
    def add(self, value: int) -> None:
        """Write a number."""
        self.values.append(value)

    @query
    def read(self) -> list[int]:
        """Return all."""
        return self.values


class ReplicasRun(Seed):
    """A run of replicas."""

    def options(self) -> Options:
        """Return the options of the run. Raises ValueError for an unknown fault."""
        drawn = draw_options(Random(f"{self.seed} options"))
        seconds = self.seconds(drawn.seconds, TICK_SECONDS)
        return replace(drawn, seconds=seconds, faults=self.faults(drawn.faults, FAULTS))


def simulate(one: ReplicasRun, keeps_all: bool = False) -> Result:
    """Run a seed: faults first, then a time without. It stops at the first violation."""
    options, judge = one.options(), Judge()
    play = partial(_play, one.seed, options, judge)
    return run_judged(
        play, judge, options, law_of=lambda _: "T6", keeps_all=keeps_all, seed=one.seed, latency=options.latency
    )


async def _play(seed: int, options: Options, judge: Judge) -> None:
    threads, values = Random(f"{seed} threads"), count()
    cast(_Loop, asyncio.get_running_loop()).thread_seconds = lambda: threads.random() * options.thread_seconds
    group = GroupOptions(
        election_ticks=5, request_seconds=2.0, snapshot_entries=options.snapshot_entries, catch_up_entries=3
    )
    cluster = Replicas(Service(Numbers), options.listed, group, tick_seconds=TICK_SECONDS)
    cluster.wrote = judge.see_write
    async with asyncio.TaskGroup() as tasks:
        nemesis = Nemesis(cluster, judge, tasks, Random(f"{seed} faults"), options)
        callers = [tasks.create_task(_call(cluster, judge, Random(f"{seed} {n}"), values)) for n in range(_CALLERS)]
        try:
            await asyncio.wait_for(nemesis.run(), options.seconds + _FAULTS_END_SECONDS)
        except TimeoutError:
            judge.report("T5", f"a removal or a stop does not end: {cluster.members()}")
        else:
            await _check_the_end(cluster, nemesis, judge)
        for caller in callers:
            caller.cancel()


async def _call(cluster: Replicas, judge: Judge, random: Random, values: Iterator[int]) -> None:
    """Write and read on any replica, ready or not."""
    while True:
        await asyncio.sleep(random.uniform(0.0, 0.4))
        replica = random.choice(cluster.all)
        with suppress(HostError):
            if random.random() < 0.4:
                await _read(replica, judge)
                continue
            node, value = replica.node, next(values)
            await replica.call(Numbers.add, value)
            judge.see_answer(replica, node.group.members)
            judge.acknowledged.append(value)
            judge.note(f"write {value} on replica {replica.number}", "writes acknowledged")


async def _read(replica: Replica, judge: Judge) -> None:
    node, known = replica.node, len(judge.acknowledged)
    values = await replica.call(Numbers.read)
    judge.see_answer(replica, node.group.members)
    judge.see_read(replica, values, known)


async def _check_the_end(cluster: Replicas, nemesis: Nemesis, judge: Judge) -> None:
    """All replicas get ready; after a careless operator perhaps only once volumes are back."""
    for _ in range(_MOST_RETURNS):
        if await _get_ready(cluster, nemesis):
            for replica in cluster.all:
                await _read(replica, judge)
            return
        if has_quorum(cluster) or not nemesis.is_careless:
            break
        judge.note(f"no quorum of {cluster.members()}", "quorums lost")
        if not await nemesis.bring_volumes_back():
            break
    for replica in cluster.all:
        judge.note(f"{replica} has {replica.node.group.members}, and says: {replica.node.why_not_ready}")
    judge.report("T5", f"{_READY_SECONDS:g} s after the last fault, not all replicas are ready in their roles")


async def _get_ready(cluster: Replicas, nemesis: Nemesis) -> bool:
    clock = asyncio.get_running_loop().time
    start, seconds = clock(), _READY_SECONDS
    while clock() < start + (seconds if has_quorum(cluster) else _READY_SECONDS / 3):
        await nemesis.empty_refused_volumes()
        members = cluster.members()
        if any(one.id in members.removed for one in cluster.all):
            seconds = _REFUSED_SECONDS
        has_roles = members.voters == {one.id for one in cluster.all if one.is_listed} and members.goal is None
        if has_roles and await cluster.are_ready(cluster.all):
            return True
        await asyncio.sleep(2 * TICK_SECONDS)
    return False


def shrink(one: ReplicasRun, law: str) -> ReplicasRun:
    """Return the smallest run that breaks `law` as this one does, as far as a few attempts show."""

    def law_of(other: ReplicasRun) -> str:
        violation = simulate(other).violation
        return violation.law if violation is not None else ""

    reducer = Reducer(law, law_of, _MOST_RUNS)
    one = reducer.drop(one, list(one.options().faults))
    return reducer.shorten(one, 5, round(one.options().seconds / TICK_SECONDS))
