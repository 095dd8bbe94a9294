"""Run: one seed from beginning to end, and the search for a smaller run that fails."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from random import Random
from typing import Final

from pyraft.host import GroupOptions
from pyraft.service import HostError, LockLostError, NewerVersionError
from rafttest import service
from rafttest.parts_sim.faults import FAULTS, Nemesis
from rafttest.parts_sim.laws import Judge
from rafttest.parts_sim.workload import Sum, Workload
from rafttest.sim.checker.violation import Violation
from rafttest.sim.reduce import Reducer

_TICK_SECONDS: Final = 0.1
_HEALING_SECONDS: Final = 60.0
_LOOK_SECONDS: Final = 0.1
_RECENT: Final = 400
_MOST_RUNS: Final = 30


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The decisions of a seed. Times are in virtual seconds."""

    nodes: int
    clients: int
    seconds: float
    """The time for which there are faults."""
    latency: float
    ttl: float
    every: float
    snapshot_entries: int
    faults: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class PartsRun:
    """A seed, the faults that are left out, and the last tick at which the others end."""

    seed: int
    without: tuple[str, ...] = ()
    until: int | None = None

    def options(self) -> Options:
        """Return the options of the run. Raises ValueError for an unknown fault."""
        if unknown := sorted(set(self.without) - set(FAULTS)):
            raise ValueError(f"expected some of {', '.join(FAULTS)}; got {', '.join(unknown)}")
        random = Random(f"{self.seed} options")
        faults = [name for name in FAULTS if random.random() < (0.25 if name == "rollback" else 0.6)]
        seconds = random.uniform(6.0, 10.0)
        return Options(
            nodes=random.choice((1, 3, 3, 3, 3)),
            clients=random.choice((0, 1, 2)),
            seconds=seconds if self.until is None else min(seconds, self.until * _TICK_SECONDS),
            latency=random.choice((0.0005, 0.005, 0.03)),
            ttl=random.choice((0.7, 1.5, 3.0)),
            every=random.choice((0.5, 1.5)),
            snapshot_entries=random.choice((20, 10_000)),
            faults=tuple(name for name in faults if name not in self.without),
        )

    def arguments(self) -> str:
        """Return the arguments of the command that repeats the run."""
        without = f" --without {','.join(self.without)}" if self.without else ""
        return f"--seed {self.seed}{without}{'' if self.until is None else f' --until {self.until}'}"

    def leave_out(self, names: Sequence[str]) -> PartsRun:
        """Return the run without these as well."""
        return replace(self, without=(*self.without, *names))

    def end_at(self, tick: int) -> PartsRun:
        """Return the run with faults that end at this tick at the latest."""
        return replace(self, until=tick)


@dataclass(frozen=True, slots=True)
class PartsResult:
    """Result of a seed. `counts`: how often each coverage point was reached, by name."""

    options: Options
    events: int
    trace_hash: str
    counts: dict[str, int]
    violation: Violation | None
    last_events: tuple[str, ...]


def simulate(one: PartsRun, keeps_all: bool = False) -> PartsResult:
    """Run a seed: faults first, then a time without. It stops at the first violation."""
    options, judge = one.options(), Judge()
    result = None

    def conclude() -> PartsResult:
        trace = judge.trace if keeps_all else judge.trace[-_RECENT:]
        return PartsResult(options, len(judge.trace), judge.trace_hash(), {**judge.counts}, judge.violation, (*trace,))

    async def main() -> None:
        nonlocal result
        tasks = [asyncio.create_task(_play(one.seed, options, judge)), asyncio.create_task(judge.is_broken.wait())]
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        if tasks[0].done() and (error := tasks[0].exception()) is not None:
            judge.report("P6" if isinstance(error, NewerVersionError) else "P9", f"{type(error).__name__}: {error}")
        result = conclude()  # what the end of the loop causes is no part of the run

    logger = logging.getLogger("pyraft")
    level = logger.level
    logger.setLevel(logging.CRITICAL)
    try:
        service.run(main(), seed=one.seed, latency=options.latency)
    except AssertionError as error:  # the cluster's own checks
        assert result is not None
        return replace(result, violation=result.violation or Violation("P9", f"{error}: {error.__cause__!r}"))
    finally:
        logger.setLevel(level)
    assert result is not None
    return result


async def _play(seed: int, options: Options, judge: Judge) -> None:
    workload = Workload(judge, Random(f"{seed} workload"), options.ttl, options.every)
    group = GroupOptions(
        election_ticks=5, request_seconds=2.0, snapshot_entries=options.snapshot_entries, catch_up_entries=3
    )
    cluster = await service.start_cluster(workload.services[1], options.nodes, options=group, replay=False)
    workload.runs_old_version = lambda: any(node.service is workload.services[1] for node in cluster)
    nemesis = Nemesis(cluster, workload, judge, Random(f"{seed} faults"), options.faults)
    await nemesis.begin(options.clients)
    await asyncio.sleep(options.seconds)
    workload.is_calm = True
    await nemesis.heal()
    await _check_the_end(cluster, judge)


async def _check_the_end(cluster: service.Cluster, judge: Judge) -> None:
    """Without faults, all parts must work again, and all members be equal."""
    first, turn = cluster[1], judge.turns.get("job:report", 0)

    async def upgrade() -> bool:
        return await first.upgrade(2) == 2

    async def lock() -> bool:
        async with first.node.lock("a") as held:
            judge.hold(held)
        return True

    async def run_job() -> bool:
        return judge.turns.get("job:report", 0) > turn

    async def expire() -> bool:
        items = await first.kv.items()
        watch = first.kv.watch(after=judge.revision)
        while judge.revision < items.revision:
            judge.see(await anext(watch))
        return not any(items.values())

    async def agree() -> bool:
        for node in cluster:
            judge.compare(node.id, node.state(Sum).changes, node.state(Sum).total)
        return len({node.node.machine.digest() for node in cluster}) == 1

    await _demand(judge, "P8", "no upgrade", upgrade)
    await _demand(judge, "P8", "the lock is not granted", lambda: first.run(lock()))
    await _demand(judge, "P8", "the job does not run", run_job)
    await _demand(judge, "P8", "keys do not expire, or a watch does not bring it", expire)
    judge.check_watches()
    await _demand(judge, "P6", "the members differ", agree)


async def _demand(judge: Judge, law: str, failure: str, attempt: Callable[[], Awaitable[bool]]) -> None:
    """Repeat `attempt` until it returns True; report `law` if that takes too long."""
    problem = ""

    async def succeeds() -> bool:
        nonlocal problem
        try:
            return await attempt()
        except (HostError, LockLostError) as error:
            problem = f": {error}"
            return False

    try:
        async with asyncio.timeout(_HEALING_SECONDS):
            while not await succeeds():
                await asyncio.sleep(_LOOK_SECONDS)
    except TimeoutError:
        judge.report(law, f"{_HEALING_SECONDS:g} s after the last fault, {failure}{problem}")


def shrink(one: PartsRun, law: str) -> PartsRun:
    """Return the smallest run that breaks `law` as this one does, as far as a few attempts show."""

    def law_of(other: PartsRun) -> str:
        violation = simulate(other).violation
        return violation.law if violation is not None else ""

    reducer = Reducer(law, law_of, _MOST_RUNS)
    one = reducer.drop(one, list(one.options().faults))
    return reducer.shorten(one, 5, round(one.options().seconds / _TICK_SECONDS))
