"""Workload: a service in two versions, and what its nodes and clients do with keys, locks and jobs."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from random import Random
from typing import Final

from pyraft.service import (
    Change,
    ConflictError,
    Held,
    HistoryLostError,
    LockLostError,
    LockTimeoutError,
    Node,
    NotServedError,
    RemovedError,
    Service,
    SessionExpiredError,
    State,
    Turn,
    VersionError,
    command,
    migration,
)
from pyraft.service.api import AsyncStore
from tests.simulators.service.deadlines import Deadlines
from tests.simulators.service.invariants import Checker, Watched, running_process
from tests.simulators.service.options import Options

_LOOK_SECONDS: Final = 0.05
_MAX_LOOKS: Final = 3
"""A holder that sees this many times that it lost its lock was not interrupted: an interrupt takes no virtual time."""
_KEYS: Final = ("a/1", "a/2", "b/1", "b/2")
_HEAVY_PER_SECOND: Final = 25


class Sum(State):
    """Version 1 of the application state. The total depends on the order of all changes."""

    changes: int = 0
    total: int = 0
    numbers: list[int] = []  # noqa: RUF012
    totals: dict[int, int] = {}  # noqa: RUF012
    """`numbers` and `totals` grow, so that snapshots are split into slices and digests cover only a window."""

    @command
    def add(self, number: int) -> None:
        self.changes += 1
        self.total = (3 * self.total + number) % 1_000_003
        self.numbers.append(number)
        self.totals[number] = self.total


class SignedSum(Sum):
    """Version 2 of the application state."""

    @migration(2)
    def shift(self) -> None:
        """Change the total, so that the state shows when the migration ran."""
        self.add(500_000)

    @command(since=2)
    def subtract(self, number: int) -> None:
        self.add(-number)


class Workload:
    """A service in two versions, and its callers' key, lock and job operations."""

    def __init__(self, checker: Checker, deadlines: Deadlines, random: Random, options: Options) -> None:
        self.is_calm = False
        """True once the faults are over. Writes then stop, and locks are held only briefly."""
        self.runs_old_version: Callable[[Node], bool] = lambda _: True
        """Returns True if any member known to the given node runs application version 1."""
        self.staying: set[int] = set()
        """The machines whose lock holders keep their locks until they are interrupted."""
        self.leaving: set[int] = set()
        """The IDs of the nodes whose removal was requested."""
        self.others: list[Callable[[AsyncStore], Awaitable[None]]] = []
        """Additional coroutine functions that each node and client runs when it starts."""
        self._checker = checker
        self._random = random
        self._deadlines = deadlines
        self._options = options
        self._ttl = options.ttl
        self._every = options.every
        self._look = _LOOK_SECONDS * options.pace
        self.services = {1: self._make_service(Sum), 2: self._make_service(SignedSum)}

    def _make_service(self, state: type[Sum]) -> Service:
        service = Service(state)

        async def run(every: float, turn: Turn) -> None:
            self._checker.take(turn, every)
            self._deadlines.note_turn(turn, every)
            node = service.node
            try:
                await self._stay(turn.lock, lambda: node.group.leader == node.id)
            except asyncio.CancelledError:
                self._checker.note("cancelled", "jobs cancelled" if node.group.leader != node.id else "")
                raise

        service.singleton(name="report", every=self._every, ttl=self._ttl)(partial(run, self._every))
        if long := self._options.long_lease:
            service.singleton(name="audit", every=long, ttl=self._ttl)(partial(run, long))

        @service.while_running
        async def work(node: Node) -> None:
            heavy = [self._write_heavily] if long else []
            count = partial(self._count, state)
            await self._repeat(node, self._lock, self._lock, self._write, self._watch, count, *heavy)

        return service

    async def use(self, client: AsyncStore) -> None:
        """Run a client's workload forever."""
        await self._repeat(client, self._lock, self._write, self._watch, self._take_turn)

    async def _repeat(self, caller: AsyncStore, *actions: Callable[[AsyncStore], Awaitable[None]]) -> None:
        async def repeat(action: Callable[[AsyncStore], Awaitable[None]]) -> None:
            while True:
                await asyncio.sleep(self._options.pace * self._random.expovariate(0.3 if self.is_calm else 2.0))
                try:
                    await action(caller)
                except LockLostError:
                    self._checker.note("lost", "locks lost")
                except (NotServedError, SessionExpiredError, LockTimeoutError) as error:
                    self._checker.note(type(error).__name__)
                except Exception as error:
                    if isinstance(error, RemovedError) and running_process().machine in self.leaving:
                        return
                    self._checker.report("P9", f"{type(error).__name__}: {error}")

        await asyncio.gather(*map(repeat, actions), *(other(caller) for other in self.others))

    async def _lock(self, caller: AsyncStore) -> None:
        name, timeout = self._random.choice("aab"), self._random.choice((None, None, 0, 0.5))
        async with caller.lock(name, ttl=self._ttl, timeout=timeout) as held:
            self._checker.hold(held)
            if self._deadlines.latency >= 0.5:
                self._checker.note("slow", "locks held at a high latency")
            await self._stay(held)

    async def _take_turn(self, caller: AsyncStore) -> None:
        async with caller.turn("tidy", every=self._every, ttl=self._ttl) as turn:
            self._checker.note("tidy", "turns of clients")
            self._checker.take(turn, self._every)
            await self._stay(turn.lock)

    async def _stay(self, held: Held, may_run: Callable[[], bool] = lambda: True) -> None:
        """Hold a lock for a while, like code that relies on being interrupted if the lock is lost."""
        late, looks = 0, self._random.choice((0, 1, 5, round(self._random.uniform(1, 3) * self._ttl / self._look)))
        while (looks > 0 and not self.is_calm) or running_process().machine in self.staying:
            looks -= 1
            await asyncio.sleep(self._look)
            late += not (held.is_held and may_run())
            if late == _MAX_LOOKS:
                self._checker.report("P7", f"the holder of {held} goes on; is held: {held.is_held}, leads: {may_run()}")

    async def _write(self, caller: AsyncStore) -> None:
        key, ttl = self._random.choice(_KEYS), self._random.choice((None, 0.05, 0.3, self._options.pace))
        revision = None
        if self._random.random() < 0.3:
            item = await caller.kv.find(key)
            revision = 0 if item is None else item.revision
            await asyncio.sleep(0.2 * self._random.random())
        try:
            await self._set(caller, key, ttl, revision)
        except ConflictError:
            self._checker.note(f"conflict {key}", "conflicts")

    async def _write_heavily(self, node: AsyncStore) -> None:
        """Write a key with a long lease, then many with short ones, without waiting for each answer."""
        if self.is_calm:
            return
        options, machine = self._options, running_process().machine

        async def write(key: str, ttl: float) -> None:
            with suppress(NotServedError, RemovedError):
                await self._set(node, key, ttl)

        async with asyncio.TaskGroup() as writes:
            writes.create_task(write(f"long/{self._random.getrandbits(32):x}", options.long_lease))
            for number in range(_HEAVY_PER_SECOND):
                await asyncio.sleep(options.pace * options.nodes / _HEAVY_PER_SECOND)
                writes.create_task(write(f"short/{machine}/{number % 3}", options.pace))

    async def _set(self, caller: AsyncStore, key: str, ttl: float | None, if_revision: int | None = None) -> None:
        if not self.is_calm:
            value = self._checker.value(ttl)
            write = Change(key, value, await caller.kv.set(key, value, ttl=ttl, if_revision=if_revision))
            self._checker.acknowledge(write)
            if ttl is not None:
                self._deadlines.note_key(write, ttl)

    async def _watch(self, caller: AsyncStore) -> None:
        watched = self._checker.begin_watch(self._random.choice(("", "", "a/")), self._random.randrange(50))
        try:
            await self._follow(caller, watched)
        except HistoryLostError:
            self._checker.lose_history(watched)
        finally:
            watched.is_open = False

    async def _follow(self, caller: AsyncStore, watched: Watched) -> None:
        watch = caller.kv.watch(watched.prefix, after=watched.after)
        while True:
            try:
                self._checker.see(watched, await anext(watch))
            except NotServedError:  # retry with the same watch
                await asyncio.sleep(self._look)

    async def _count(self, state: type[Sum], node: AsyncStore) -> None:
        assert isinstance(node, Node)
        number = self._random.randrange(100)
        if state is Sum or number % 2:
            await node.call(Sum.add, number)
        else:
            try:
                await node.call(SignedSum.subtract, number)
            except VersionError:
                self._checker.note("too early", "commands refused for their version")
                return
            if self.runs_old_version(node):
                self._checker.report("P6", "a command of version 2 was applied while a member has version 1")
        self._checker.compare(node.id, node.state(Sum).changes, node.state(Sum).total)
