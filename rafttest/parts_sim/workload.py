"""Workload: a service in two versions, and what its nodes and clients do with keys, locks and jobs."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from random import Random
from typing import Final

from pyraft.service import (
    ConflictError,
    Held,
    LockLostError,
    LockTimeoutError,
    Node,
    NotServedError,
    Service,
    SessionExpiredError,
    State,
    Turn,
    VersionError,
    command,
    migration,
)
from pyraft.service.parts import AsyncParts
from rafttest.parts_sim.laws import Judge

_LOOK_SECONDS: Final = 0.05
_MOST_LOOKS: Final = 3
"""An interruption takes no virtual time, so a holder that looks this often in vain has not had one."""
_KEYS: Final = ("a/1", "a/2", "b/1", "b/2")


class Sum(State):
    """Version 1. The total depends on the order of all changes."""

    changes: int = 0
    total: int = 0

    @command
    def add(self, number: int) -> None:
        """Add a number."""
        self.changes += 1
        self.total = (3 * self.total + number) % 1_000_003


class SignedSum(Sum):
    """Version 2."""

    @migration(2)
    def shift(self) -> None:
        """Change the total, so that it shows when this has run."""
        self.add(500_000)

    @command(since=2)
    def subtract(self, number: int) -> None:
        """Subtract a number."""
        self.add(-number)


class Workload:
    """`ttl`: that of locks; `every`: the period of jobs."""

    def __init__(self, judge: Judge, random: Random, ttl: float, every: float) -> None:
        self.is_calm = False
        """The faults are over: nothing is written any more, and no lock is held for long."""
        self.services = {1: self._make_service(Sum, ttl, every), 2: self._make_service(SignedSum, ttl, every)}
        self.runs_old_version: Callable[[], bool] = lambda: True
        """Returns True if some member has version 1."""
        self._judge = judge
        self._random = random
        self._ttl = ttl
        self._every = every

    def _make_service(self, state: type[Sum], ttl: float, every: float) -> Service:
        service = Service(state)

        @service.singleton(every=every, ttl=ttl)
        async def report(turn: Turn) -> None:
            self._judge.take(turn, every)
            node = service.node
            try:
                await self._stay(turn.lock, lambda: node.group.leader == node.id)
            except asyncio.CancelledError:
                self._judge.note("cancelled", "jobs cancelled" if node.group.leader != node.id else "")
                raise

        @service.while_running
        async def work(node: Node) -> None:
            await self._repeat(node, self._lock, self._lock, self._write, self._watch, partial(self._count, state))

        return service

    async def use(self, client: AsyncParts) -> None:
        """Do what a client does, without end."""
        await self._repeat(client, self._lock, self._write, self._watch, self._take_turn)

    async def _repeat(self, caller: AsyncParts, *actions: Callable[[AsyncParts], Awaitable[None]]) -> None:
        async def repeat(action: Callable[[AsyncParts], Awaitable[None]]) -> None:
            while True:
                await asyncio.sleep(self._random.expovariate(0.3 if self.is_calm else 2.0))
                try:
                    await action(caller)
                except LockLostError:
                    self._judge.note("lost", "locks lost")
                except (NotServedError, SessionExpiredError, LockTimeoutError) as error:
                    self._judge.note(type(error).__name__)
                except Exception as error:
                    self._judge.report("P9", f"{type(error).__name__}: {error}")

        await asyncio.gather(*map(repeat, actions))

    async def _lock(self, caller: AsyncParts) -> None:
        name, timeout = self._random.choice("aab"), self._random.choice((None, None, 0, 0.5))
        async with caller.lock(name, ttl=self._ttl, timeout=timeout) as held:
            self._judge.hold(held)
            await self._stay(held)

    async def _take_turn(self, caller: AsyncParts) -> None:
        async with caller.turn("tidy", every=self._every, ttl=self._ttl) as turn:
            self._judge.note("tidy", "turns of clients")
            self._judge.take(turn, self._every)
            await self._stay(turn.lock)

    async def _stay(self, held: Held, may_run: Callable[[], bool] = lambda: True) -> None:
        """Stay in a block for a while, as code does that relies on being interrupted."""
        late = 0
        for _ in range(self._random.choice((0, 1, 5, round(1.5 * self._ttl / _LOOK_SECONDS)))):
            if self.is_calm:
                return
            await asyncio.sleep(_LOOK_SECONDS)
            late += not (held.is_held and may_run())
            if late == _MOST_LOOKS:
                self._judge.report("P7", f"the holder of {held} goes on; is held: {held.is_held}, leads: {may_run()}")

    async def _write(self, caller: AsyncParts) -> None:
        key, ttl = self._random.choice(_KEYS), self._random.choice((None, 0.05, 0.3, 1.0))
        revision = None
        if self._random.random() < 0.3:
            item = await caller.kv.find(key)
            revision = 0 if item is None else item.revision
            await asyncio.sleep(0.2 * self._random.random())
        if self.is_calm:
            return
        value = self._judge.value(ttl)
        try:
            self._judge.acknowledge(key, value, await caller.kv.set(key, value, ttl=ttl, if_revision=revision))
        except ConflictError:
            self._judge.note(f"conflict {key}", "conflicts")

    async def _watch(self, caller: AsyncParts) -> None:
        judge = self._judge
        prefix, after = self._random.choice(("", "", "a/")), self._random.randint(1, judge.revision)
        seen, watch = judge.begin_watch(prefix, after), caller.kv.watch(prefix, after=after)
        while True:
            try:
                seen.append(await anext(watch))
            except NotServedError:  # the same watch goes on
                await asyncio.sleep(_LOOK_SECONDS)
                continue
            if not prefix:
                judge.see(seen[-1])

    async def _count(self, state: type[Sum], node: AsyncParts) -> None:
        assert isinstance(node, Node)
        number = self._random.randrange(100)
        if state is Sum or number % 2:
            await node.call(Sum.add, number)
        else:
            try:
                await node.call(SignedSum.subtract, number)
            except VersionError:
                self._judge.note("too early", "commands refused for their version")
                return
            if self.runs_old_version():
                self._judge.report("P6", "a command of version 2 was applied while a member has version 1")
        self._judge.compare(node.id, node.state(Sum).changes, node.state(Sum).total)
