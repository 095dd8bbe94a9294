"""Runs one seed of the service simulator, and shrinks a failing run."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from hashlib import blake2b
from random import Random
from typing import Any, Final
from unittest.mock import AsyncMock, patch

from pyraft.service import HostError, LockLostError, NewerVersionError
from pyraft.service.statemachine.protocol_versions import LEVELS
from rafttest.seeds.reduce import shrink_faults
from rafttest.seeds.seed import Seed
from rafttest.virtual.thresholds import NO_CACHE, lowered, one_run_at_a_time
from tests.simulators.service.checked_run import Result, run_checked
from tests.simulators.service.cluster import SimulatedCluster
from tests.simulators.service.deadlines import Deadlines
from tests.simulators.service.failing_commands import play_failing
from tests.simulators.service.faults import Nemesis
from tests.simulators.service.invariants import MAX_DRIFT, TABLES, Checker
from tests.simulators.service.long_transactions import play_reports
from tests.simulators.service.options import FAULTS, Options, draw_options
from tests.simulators.service.thresholds import draw_short_history, draw_thresholds
from tests.simulators.service.transactions import Transactions
from tests.simulators.service.workload import Sum, Workload
from tests.simulators.service.write_races import play_rivals

_HEALING_SECONDS: Final = 60.0
_LOOK_SECONDS: Final = 0.1
_MAX_RUNS: Final = 30


class ServiceRun(Seed):
    """A simulator run of the built-in keys, locks and jobs."""

    def options(self) -> Options:
        """Return the run's options. Raises ValueError for an unknown fault."""
        drawn = draw_options(self.seed)
        seconds = self.seconds(drawn.seconds, drawn.tick)
        return replace(drawn, seconds=seconds, faults=self.faults(drawn.faults, FAULTS))


def simulate(one: ServiceRun, keeps_all: bool = False) -> Result:
    """Run a seed's four clusters in order, stopping at the first violation.

    The main cluster runs with faults and then without. The others test failing commands, slow transactions and write
    races.
    """
    with one_run_at_a_time():
        result = simulate_store(one, keeps_all)
    for simulate_next in (simulate_failing, simulate_reports, simulate_rivals):
        if result.violation is not None:
            break
        with one_run_at_a_time():
            later = simulate_next(one, keeps_all)
        result = replace(
            later,
            events=result.events + later.events,
            trace_hash=blake2b((result.trace_hash + later.trace_hash).encode(), digest_size=16).hexdigest(),
            counts=result.counts | later.counts,
            last_events=(*(result.last_events if keeps_all else ()), *later.last_events),
        )
    return result


def simulate_store(one: ServiceRun, keeps_all: bool = False) -> Result:
    """Run only the seed's main cluster, which tests keys, locks and jobs."""
    options = one.options()
    checker = Checker(MAX_DRIFT if "clocks" in options.faults else 0.0)
    thresholds = draw_thresholds(Random(f"{one.seed} thresholds")) if "thresholds" in options.faults else {}
    with lowered(thresholds):
        return _simulate(one, checker, lambda: _play(one.seed, options, checker), keeps_all)


def simulate_failing(one: ServiceRun, keeps_all: bool = False) -> Result:
    """Run only the seed's cluster with commands that fail."""
    checker, random = Checker(0.0), Random(f"{one.seed} failing")
    only_on_disk = NO_CACHE | {"rafttest.virtual.disk.VirtualDisk.reads_back": True}
    with lowered(only_on_disk if "thresholds" in one.options().faults else {}):  # Skipping a command replays the log.
        return _simulate(one, checker, lambda: play_failing(checker, random, one.options()), keeps_all)


def simulate_reports(one: ServiceRun, keeps_all: bool = False) -> Result:
    """Run only the seed's cluster with slow transactions (reports). It has no faults."""
    checker, random = Checker(0.0), Random(f"{one.seed} reports")
    play = partial(play_reports, checker, random)
    return run_checked(play, checker, one.options(), invariant_of=_invariant_of, keeps_all=keeps_all, seed=one.seed)


def simulate_rivals(one: ServiceRun, keeps_all: bool = False) -> Result:
    """Run only the seed's cluster with write races. The only fault that applies is `thresholds`."""
    checker, random, options = Checker(0.0), Random(f"{one.seed} rivals"), one.options()
    thresholds = draw_thresholds(random) | draw_short_history(random)
    play = partial(play_rivals, checker, random)
    with lowered(thresholds if "thresholds" in options.faults else {}):
        return run_checked(play, checker, options, invariant_of=_invariant_of, keeps_all=keeps_all, seed=one.seed)


def _simulate(
    one: ServiceRun, checker: Checker, play: Callable[[], Coroutine[Any, Any, None]], keeps_all: bool
) -> Result:
    options = one.options()
    stays_at_level_1 = patch.multiple("pyraft.service.server.node", raise_level=AsyncMock(), COMMON_LEVEL=1)
    with stays_at_level_1 if "level" in options.faults else nullcontext():
        return run_checked(play, checker, options, invariant_of=_invariant_of, keeps_all=keeps_all, seed=one.seed)


def _invariant_of(error: BaseException) -> str:
    return "P6" if isinstance(error, NewerVersionError) else "P9"


async def _play(seed: int, options: Options, checker: Checker) -> None:
    deadlines = Deadlines(checker, options)
    workload = Workload(checker, deadlines, Random(f"{seed} workload"), options)
    cluster = SimulatedCluster(workload.services[1], checker, Random(f"{seed} threads"), options)
    workload.runs_old_version = lambda node: any(
        cluster[id].service is workload.services[1] for id in node.group.members.ids
    )
    transactions = Transactions(cluster, workload, checker, Random(f"{seed} transactions"), options)
    async with asyncio.TaskGroup() as tasks:
        nemesis = Nemesis(cluster, workload, checker, tasks, Random(f"{seed} faults"), options)
        checks = [tasks.create_task(one) for one in (deadlines.enforce(cluster), cluster.look_for_snapshot_problems())]
        await nemesis.start()
        await asyncio.sleep(options.seconds)
        workload.is_calm = True
        await _check_the_end(cluster, nemesis, transactions, checker, options)
        for check in checks:
            check.cancel()


async def _check_the_end(
    cluster: SimulatedCluster, nemesis: Nemesis, transactions: Transactions, checker: Checker, options: Options
) -> None:
    """Check that, after the faults end, keys, locks and jobs work again and all members have the same state."""
    pace = options.pace
    demand = partial(_demand, checker, pace)
    await demand("P8", "a change of members or a restore does not end", nemesis.heal)
    first, turn = cluster.members[0], checker.turns.get("job:report", 0)

    async def upgrade() -> bool:
        return await first.upgrade() == 2 and first.node.level == LEVELS.newest

    async def lock() -> bool:
        async with first.node.lock("a", ttl=10 * pace) as held:
            checker.hold(held)
        return True

    async def run_job() -> bool:
        return checker.turns.get("job:report", 0) > turn

    async def expire() -> bool:
        items, watched = await first.kv.items(), checker.begin_watch("", 0)
        watched.is_open = False  # this watch is not read past the revision of `items`
        watch = first.kv.watch(after=watched.after)
        while checker.timeline.revision < items.revision:
            checker.see(watched, await anext(watch))
        return not any(value for key, value in items.items() if not key.startswith(TABLES))

    async def end_watches() -> bool:
        return not checker.has_old_watches()

    async def catch_up() -> bool:
        return not checker.has_lagging_watches()

    async def agree() -> bool:
        for node in cluster.members:
            checker.compare(node.id, node.state(Sum).changes, node.state(Sum).total)
        machines = [node.node.machine for node in cluster.members]
        digests = {(machine.digest(is_whole=True), machine.digest()) for machine in machines}
        if machines[0].has_partial_digest:
            checker.note("partial digest", "digests of a window")
        return len(digests) == 1

    await demand("P8", "no upgrade", upgrade)
    await demand("P8", "the lock is not granted", lambda: first.run(lock()))
    await transactions.check_the_end()
    await demand("P8", "the job does not run", run_job)
    await demand("P8", "keys do not expire, or a watch does not bring it", lambda: first.run(expire()))
    await demand("P13", "a watch from before the restore goes on", end_watches)
    # Through a follower, each page of a watch takes three round trips in place of two.
    watch_pace = 1.5 * pace if "forward" in options.faults else pace
    await _demand(checker, watch_pace, "P5", "a watch does not bring the last changes", catch_up)
    checker.check_watches()
    await demand("P6", "the members differ", agree)


async def _demand(
    checker: Checker, pace: float, invariant: str, failure: str, attempt: Callable[[], Awaitable[bool]]
) -> None:
    """Repeat `attempt` until it returns True; report `invariant` if that takes too long."""
    problem, seconds = "", _HEALING_SECONDS * pace

    async def succeeds() -> bool:
        nonlocal problem
        try:
            return await attempt()
        except (HostError, LockLostError) as error:
            problem = f": {error}"
            return False

    try:
        async with asyncio.timeout(seconds):
            while not await succeeds():
                await asyncio.sleep(_LOOK_SECONDS * pace)
    except TimeoutError:
        checker.report(invariant, f"{seconds:g} s after the last fault, {failure}{problem}")
        raise


def shrink(one: ServiceRun, invariant: str) -> ServiceRun:
    """Return the smallest run found, within a few attempts, that still violates `invariant`."""
    options = one.options()
    ticks = round(options.seconds / options.tick)
    return shrink_faults(one, invariant, simulate, faults=list(options.faults), ticks=ticks, most_runs=_MAX_RUNS)
