"""The transactions that nodes and clients run alongside the rest of the workload. `serializability` checks them."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import count
from random import Random
from typing import Final

from pyraft.service import (
    ContentionError,
    Held,
    LockLostError,
    LockTimeoutError,
    NotServedError,
    RemovedError,
    SessionExpiredError,
    Table,
    Transaction,
    VersionError,
)
from pyraft.service.api import AsyncStore
from rafttest.virtual.machine import VirtualMachine
from tests.simulators.service.cluster import SimulatedCluster
from tests.simulators.service.invariants import TABLES, Checker, running_process, virtual_loop
from tests.simulators.service.options import Options
from tests.simulators.service.records import FENCE, Cell, LogReader
from tests.simulators.service.serializability import Attempt, Ledger, Read
from tests.simulators.service.workload import Workload

_CELLS: Final = Table(TABLES, Cell)
_ACCOUNTS: Final = ("a/1", "a/2", "a/3")
_GUESTS: Final = ("g/1", "g/2", "g/3", "g/4")
_HOT: Final = "hot"
_MANY: Final = 20
_MEAN_SECONDS: Final = 0.8
_RACE_SHARE: Final = 0.4
"""The share of the seeds within `_RACE_LATENCY` that end with a race between a slow transaction and quick ones."""
_RACE_LATENCY: Final = 0.05
"""The maximum network latency at which the race runs."""
_RACE_MACHINES: Final = (2001, 2002)
_MAX_ATTEMPTS: Final = 12
"""The slow transaction of a race counts as starved if it needs more attempts than this."""


class _DeclinedError(Exception):
    """Raised by a transaction function to abort after it has written."""


class _Recorder:
    """Wraps a transaction and reports its reads and writes to the `Ledger`. Keys omit the table's prefix."""

    def __init__(self, tx: Transaction, attempt: Attempt, ledger: Ledger) -> None:
        self._tx = tx
        self._attempt = attempt
        self._ledger = ledger

    async def get(self, key: str) -> None:
        cell = await self._tx.get(_CELLS, key)
        got = {} if cell is None else {TABLES + key: cell}
        self._ledger.see(self._attempt, Read(TABLES + key, got, {**self._attempt.writes}))

    async def items(self, prefix: str, after: str | None = None, limit: int | None = None) -> list[str]:
        items = await self._tx.items(_CELLS, prefix, after=after, limit=limit)
        got = {TABLES + key: cell for key, cell in items.items()}
        last = f"{TABLES}{items.last}" if items.more else None
        read = Read(TABLES + prefix, got, {**self._attempt.writes}, True, TABLES + (after or ""), last)
        self._ledger.see(self._attempt, read)
        return list(items)

    async def read_many(self) -> None:
        """Read many keys that nobody writes, because a transaction with many reads detects changes by another code
        path.
        """

        async def read(number: int) -> None:
            await self._tx.get(_CELLS, f"none/{number}")

        await asyncio.gather(*map(read, range(_MANY)))

    def set(self, key: str, ttl: float | None = None, expiry: float | None = None) -> None:
        cell = self._attempt.writes[TABLES + key] = Cell(self._attempt.number, expiry)
        self._tx.set(_CELLS, key, cell, ttl=ttl)

    def delete(self, key: str) -> None:
        self._attempt.writes[TABLES + key] = None
        self._tx.delete(_CELLS, key)

    def fence(self, held: Held) -> None:
        self._attempt.fence = held.token
        self._tx.fence(held)


_Body = Callable[[_Recorder], Awaitable[None]]


class Transactions:
    """Adds transactions on tables to the workload and checks them. Create it before the nodes start."""

    def __init__(
        self, cluster: SimulatedCluster, workload: Workload, checker: Checker, random: Random, options: Options
    ) -> None:
        self._cluster = cluster
        self._workload = workload
        self._checker = checker
        self._random = random
        self._options = options
        self._has_race = random.random() < _RACE_SHARE and options.latency <= _RACE_LATENCY
        self._calls = count(1)
        self._ledger = Ledger(checker, partial(LogReader, workload.services[2].schema, cluster.entries))
        cluster.before_restore, cluster.after_restore = self._ledger.catch_up, self._ledger.restore
        workload.others.append(self._use)

    async def _use(self, caller: AsyncStore) -> None:
        """Run random transactions on a node or client until the faults end."""
        bodies = (self._move, self._move, self._skew, self._book, self._book, self._audit, self._decline, None)
        while True:
            await asyncio.sleep(self._options.pace * self._random.expovariate(1 / _MEAN_SECONDS))
            if self._workload.is_calm:
                return
            body = self._random.choice(bodies)
            try:
                await (self._transact(caller, body) if body else self._use_lock(caller))
            except (NotServedError, SessionExpiredError, LockTimeoutError, LockLostError, ContentionError) as error:
                self._checker.note(f"transaction: {type(error).__name__}")
            except _DeclinedError:
                self._checker.note("declined")
            except Exception as error:
                if isinstance(error, RemovedError) and running_process().machine in self._workload.leaving:
                    return
                if isinstance(error, VersionError) and "level" in self._options.faults:
                    self._checker.note("too early", "transactions refused for the level")
                else:
                    self._checker.report("P9", f"{type(error).__name__}: {error}")

    async def _transact(self, caller: AsyncStore, body: _Body, name: str = "") -> None:
        ledger, runs = self._ledger, count()
        call = ledger.begin_call(f"call {next(self._calls)}, {name or body.__name__.lstrip('_')}")

        async def function(tx: Transaction) -> int:
            attempt = ledger.begin_attempt(call)
            self._checker.note(f"begin {attempt}", "transactions run again" if next(runs) else "")
            await body(_Recorder(tx, attempt, ledger))
            return attempt.number

        try:
            number = await caller.transact(function)
        except NotServedError as error:
            if error.may_still_happen:
                self._checker.note(f"unknown {call.name}", "commits with an unknown outcome")
            else:
                ledger.refuse(call, error)
            raise
        except (ContentionError, LockLostError, VersionError, _DeclinedError) as error:
            ledger.refuse(call, error)
            raise
        ledger.acknowledge(call, number)

    async def _think(self) -> None:
        await asyncio.sleep(self._options.pace * self._random.choice((0, 0, 0.05, 0.3)))

    # -- transaction functions

    async def _move(self, tx: _Recorder) -> None:
        """Read two keys and write both."""
        keys = self._random.sample(_ACCOUNTS, 2)
        for key in keys:
            await tx.get(key)
            await self._think()
        for key in keys:
            tx.set(key)

    async def _skew(self, tx: _Recorder) -> None:
        """Read one key and write another, to provoke write skew."""
        read, written = self._random.sample(_ACCOUNTS, 2)
        await tx.get(read)
        await self._think()
        tx.set(written)

    async def _book(self, tx: _Recorder) -> None:
        """Read a range or a page, add or delete a key in it, and sometimes read the range again."""
        random = self._random
        guests = await tx.items("g/", random.choice((None, None, "g/1")), random.choice((None, None, 1, 2)))
        await self._think()
        if guests and random.random() < 0.5:
            tx.delete(random.choice(guests))
            tx.set("left")
        else:
            ttl = random.choice((None, None, self._options.pace))
            tx.set(random.choice(_GUESTS), ttl, self._checker.value(ttl))
        if random.random() < 0.3:
            await tx.items("g/", limit=random.choice((None, 2)))

    async def _audit(self, tx: _Recorder) -> None:
        """Read ranges and keys without writing."""
        if self._random.random() < 0.3:
            await tx.read_many()
        await tx.items(self._random.choice(("a/", "g/")))
        await self._think()
        await tx.get(self._random.choice(_ACCOUNTS + _GUESTS))
        await self._think()
        await tx.items("")

    async def _decline(self, tx: _Recorder) -> None:
        """Write a key before reading it, and sometimes abort by raising."""
        tx.set(key := self._random.choice(_ACCOUNTS))
        await tx.get(key)
        if self._random.random() < 0.5:
            raise _DeclinedError

    async def _use_lock(self, caller: AsyncStore) -> None:
        """Write while holding a lock, or after releasing it, like a holder that has not noticed losing the lock."""

        async def write(held: Held, tx: _Recorder) -> None:
            tx.fence(held)
            await self._think()
            tx.set("fenced")

        async with caller.lock(FENCE, ttl=self._options.ttl, timeout=self._options.pace) as held:
            if self._random.random() < 0.5:
                await self._transact(caller, partial(write, held), "fenced")
                return
        try:
            await self._transact(caller, partial(write, replace(held, until=math.inf)), "fenced too late")
        except LockLostError:
            self._checker.note("fenced off", "commits fenced off")

    # -- the end

    async def check_the_end(self) -> None:
        """Check the rest of the log. Call this once the faults are over and the newest protocol version is active."""
        if self._has_race:
            await self._race()
        self._ledger.catch_up()

    async def _race(self) -> None:
        """Check that a slow transaction commits even though another process tries to write its key during each
        attempt.
        """
        attempts, has_read, has_written = count(1), asyncio.Event(), asyncio.Event()
        wait_seconds = 0.1 + 12 * (self._options.latency + 2 * self._options.thread_seconds)

        async def quick(tx: _Recorder) -> None:
            await tx.get(_HOT)
            tx.set(_HOT)

        async def slow(tx: _Recorder) -> None:
            if next(attempts) > _MAX_ATTEMPTS:
                raise _DeclinedError(f"it has run {_MAX_ATTEMPTS} times")
            await tx.get(_HOT)
            has_written.clear()
            has_read.set()
            with suppress(TimeoutError):
                async with asyncio.timeout(wait_seconds):
                    await has_written.wait()
            tx.set(_HOT)

        async def disturb(client: AsyncStore) -> None:
            while await has_read.wait():
                has_read.clear()
                await self._transact(client, quick)
                has_written.set()

        began = virtual_loop().now
        rival = self._start_client(_RACE_MACHINES[0], disturb)
        try:
            await self._start_client(_RACE_MACHINES[1], partial(self._transact, body=slow))
        except (ContentionError, _DeclinedError) as error:
            self._checker.report("P24", f"a slow transaction starves for {virtual_loop().now - began:.2f} s: {error}")
        self._checker.note("race", "slow transactions on a hot key")
        if not rival.cancel():
            rival.result()

    def _start_client(self, machine: int, work: Callable[[AsyncStore], Awaitable[None]]) -> asyncio.Task[None]:
        async def run() -> None:
            async with self._cluster.client(self._workload.services[2], seconds=60.0) as client:
                await work(client)

        vm = VirtualMachine(self._cluster.network, machine)
        vm.start()
        return vm.run(run())
