"""Simulates a fault-free cluster in which slow transactions ("reports") read whole tables alongside busy writers.

The writers do not conflict with each other, so only reports make them wait. Meanwhile keys in the tables may expire,
and other transactions read pages between their own writes.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from itertools import count
from random import Random
from typing import Final, cast

from pyraft.host import GroupOptions
from pyraft.service import ContentionError, Service, Table, Transaction
from pyraft.service.api import AsyncStore
from rafttest.service.cluster import _Loop, start_cluster
from tests.simulators.service.invariants import Checker, virtual_loop
from tests.simulators.service.pages import read_pages

_LATENCY: Final = 0.02
_TIMEOUT: Final = 6.0
_WRITERS: Final = 8
_SPARE_SECONDS: Final = 60 * _LATENCY
"""How long a writer may wait in addition to the reports' run time, to allow for lock commands and its own commit."""
_MEASURED_SECONDS: Final = 1.0
_TABLES: Final = (Table("accounts/", int), Table("user:", int))
_TOTALS: Final = Table("totals/", int)


@dataclass(frozen=True, slots=True)
class _Plan:
    nodes: int
    clients: int
    tables: int
    writes: str
    """What each writer does: "add" to its key, list a "range" of its own and add, or "set" a key without reading."""
    reports: int
    """The number of concurrent reports."""
    rounds: int
    run_seconds: float
    prefix: str
    is_read_only: bool
    has_expiry: bool


def _random_plan(random: Random) -> _Plan:
    return _Plan(
        nodes=random.choice((1, 1, 3)),
        clients=random.choice((0, 1, 3)),
        tables=random.choice((1, 1, 2)),
        writes=random.choice(("add", "add", "range", "set")),
        reports=random.choice((1, 1, 3)),
        rounds=random.choice((1, 1, 2)),
        run_seconds=random.choice((0.05, 0.5, 2.0)),
        prefix=random.choice(("", "", "w")),
        is_read_only=random.random() < 0.3,
        has_expiry=random.random() < 0.3,
    )


async def play_reports(checker: Checker, random: Random) -> None:
    plan = _random_plan(random)
    checker.note(str(plan))
    cast(_Loop, virtual_loop()).latency = lambda *_: _LATENCY
    options = GroupOptions(request_seconds=_TIMEOUT)
    cluster = await start_cluster(Service(), plan.nodes, options=options, replay=False)
    callers: list[AsyncStore] = [cluster.client(seconds=_TIMEOUT) for _ in range(plan.clients)]
    callers += [node.node for node in cluster]
    await _ReportRun(checker, random, plan, callers).play()


class _ReportRun:
    """One run in three phases: writers alone, writers with reports, and writers alone again."""

    def __init__(self, checker: Checker, random: Random, plan: _Plan, callers: list[AsyncStore]) -> None:
        self._checker = checker
        self._random = random
        self._plan = plan
        self._callers = callers
        self._tables = _TABLES[: plan.tables]
        self._commits = 0
        self._began: dict[int, float] = {}
        """The start time of each writer's pending transaction, by writer number."""
        # Reports normally share their locks, but once an expiring key aborts an attempt, each retries with its own
        # lock.
        runs = plan.reports if plan.has_expiry else 1
        self._longest_wait = runs * plan.tables * (plan.run_seconds + _SPARE_SECONDS)

    async def play(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            load = [tasks.create_task(self._write(number)) for number in range(_WRITERS)]
            load += [tasks.create_task(self._read_pages()) for _ in range(2)]
            if self._plan.has_expiry:
                load.append(tasks.create_task(self._visit()))
            before = await self._count_commits()
            for _ in range(self._plan.rounds):
                await asyncio.gather(*(self._report(number) for number in range(self._plan.reports)))
            await asyncio.sleep(_SPARE_SECONDS)
            after = await self._count_commits()
            if before == 0 or after < 0.7 * before:
                self._checker.report("P32", f"writers made {before} commits before the reports, and {after} after them")
            for began in self._began.values():
                self._check_wait(began)
            for task in load:
                task.cancel()

    async def _count_commits(self) -> int:
        before = self._commits
        await asyncio.sleep(_MEASURED_SECONDS)
        return self._commits - before

    async def _write(self, number: int) -> None:
        caller = self._callers[number % len(self._callers)]
        table = self._tables[number % len(self._tables)]
        key = f"w{number}"

        async def write(tx: Transaction) -> None:
            if self._plan.writes == "range":
                tx.set(table, key, 1 + sum((await tx.items(table, key)).values()))
            elif self._plan.writes == "add":
                tx.set(table, key, 1 + await tx.get(table, key, 0))
            else:
                tx.set(table, "w", number)

        while True:
            self._began[number] = virtual_loop().now
            try:
                await caller.transact(write)
                self._commits += 1
            except ContentionError:
                self._checker.note(f"writer {number} gives up")
            self._check_wait(self._began.pop(number))
            await asyncio.sleep(_LATENCY)  # A single node responds in zero virtual time.

    def _check_wait(self, began: float) -> None:
        waited = virtual_loop().now - began
        if waited > self._longest_wait:
            self._checker.report("P31", f"a writer waits {waited:.2f} s for reports of {self._plan.run_seconds} s")

    async def _visit(self) -> None:
        """Keep writing keys that soon expire. Writes through `kv` are not blocked by the reports' locks."""
        for number in count():
            await self._callers[-1].kv.set(f"{self._tables[0].prefix}w-guest{number}", 0, ttl=0.5)
            await asyncio.sleep(0.2)

    async def _report(self, number: int) -> None:
        plan = self._plan

        async def report(tx: Transaction) -> None:
            total = 0
            for table in self._tables:
                total += sum((await tx.items(table, plan.prefix)).values())
                await asyncio.sleep(plan.run_seconds / plan.tables)
            # A read-only transaction detects a conflict only on a later read.
            total += await tx.get(_TOTALS, "carried over", 0)
            if not plan.is_read_only:
                tx.set(_TOTALS, str(number), total)

        await asyncio.sleep(self._random.random() * plan.run_seconds)
        try:
            await self._random.choice(self._callers).transact(report)
            self._checker.note(f"report {number}", "reports beside writers")
        except ContentionError as error:
            if not plan.has_expiry:
                self._checker.report("P30", f"a report of {plan.run_seconds} s does not commit: {error}")
            self._checker.note(f"report {number} gives up", "reports that expiry has defeated")

    async def _read_pages(self) -> None:
        caller = self._random.choice(self._callers)
        for _ in range(3):
            await caller.transact(read_pages, self._checker, self._random)
