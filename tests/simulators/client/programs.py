"""Small programs of users, which share a client and check what it promises them."""

from __future__ import annotations

import asyncio
import math
from contextlib import aclosing, suppress
from dataclasses import dataclass
from random import Random
from typing import Final

from examples.raftexample.client import RefusedError, UnknownOutcomeError
from examples.raftexample.client.sessions import WINDOW
from examples.raftexample.cluster import Cluster
from pyraft.blocks import Held, LockLostError, now
from rafttest.virtual.machine import VirtualMachine
from tests.simulators.client.nodes import Nodes
from tests.simulators.service.checked_run import Trace

LOCK: Final = b"boss"
NO_ANSWER: Final = (RefusedError, UnknownOutcomeError)

_STEP_SECONDS: Final = 0.2
_BURST: Final = WINDOW + 32


@dataclass
class _Write:
    began: float
    ended: float = math.inf
    is_refused: bool = False
    revision: int = 0
    """The revision at which it was applied, or 0."""


class User:
    """One process with one client. Each public coroutine is a program, which ends or idles once `is_over`."""

    def __init__(self, machine: VirtualMachine, nodes: Nodes, store: Cluster, random: Random, trace: Trace) -> None:
        self.machine = machine
        self.is_over = False
        self.written = b"written/%d" % machine.number
        self.registered = b"registered/%d" % machine.number
        self.copy: dict[bytes, bytes] | None = None
        self._nodes = nodes
        self._ledger = nodes.ledger
        self._store = store
        self._random = random
        self._trace = trace
        self._writes: list[_Write] = []
        """A write's value is its place here."""
        self._acknowledged = 0

    def _demand(self, holds: object, invariant: str, detail: str) -> None:
        if not holds:
            self._trace.report(invariant, f"client {self.machine.number}: {detail}")

    async def _pause(self, mean: float) -> None:
        await asyncio.sleep(min(self._random.expovariate(1 / mean), 2 * mean))

    # -- keys

    async def write(self) -> None:
        """Write one key again and again, often with less patience than the client."""
        while not self.is_over:
            number, write = len(self._writes), _Write(now())
            self._writes.append(write)
            try:
                async with asyncio.timeout(self._random.choice([0.002, 0.3, 1, None])):
                    revision = await self._store.put(self.written, str(number))
            except RefusedError:
                write.is_refused = True
                self._trace.note(f"write {number} is refused", "writes refused")
                self._demand(not write.revision, "C1", f"write {number} was applied, and then refused")
            except (TimeoutError, UnknownOutcomeError):
                self._trace.note(f"write {number} is given up", "writes given up")
            else:
                self._acknowledged = max(self._acknowledged, revision)
                self._trace.note(f"write {number} has revision {revision}", "writes acknowledged")
                self._demand(write.revision == revision, "C1", f"write {number} was not applied at {revision}")
            write.ended = now()
            await self._pause(1)

    def note_applied(self, number: int, revision: int) -> None:
        """Check a write of this user that the store has just applied."""
        write = self._writes[number]
        self._demand(not write.revision, "C1", f"write {number} is applied twice")
        self._demand(not write.is_refused, "C1", f"write {number} is applied after its refusal")
        is_overtaken = any(other.revision and other.began > write.ended for other in self._writes[number:])
        self._demand(not is_overtaken, "C2", f"write {number} was given up, and replaces a later one")
        write.revision = revision
        if write.ended < math.inf:
            self._trace.note(f"write {number} of {self.machine.number} is applied late", "given up, and applied")

    async def burst(self) -> None:
        """Begin many reads at once."""

        async def read() -> None:
            with suppress(*NO_ANSWER):
                found = await self._store.get(self.written)
                self._demand((found.revision if found else 0) >= oldest, "C7", f"a read misses revision {oldest}")

        def connections() -> int:
            return len(self._nodes.network.sockets_of(self.machine.process))

        oldest, before, reads = self._acknowledged, connections(), [read() for _ in range(_BURST)]
        self._trace.note("a burst of reads", "bursts")
        reading = asyncio.gather(*reads)
        await asyncio.sleep(0.02)
        opened = connections() - before  # The other programs may have opened a few.
        self._demand(opened < WINDOW + 16, "C8", f"{_BURST} reads have opened {opened} connections")
        await reading

    async def follow(self) -> None:
        """Keep a copy of the store."""
        async with aclosing(self._store.follow()) as copies:
            async for revision, self.copy in copies:
                self._trace.note(f"a copy of revision {revision}", "copies")
                self._demand(self.copy == self._ledger.states[revision], "C7", f"the copy differs at {revision}")

    # -- leases

    async def register(self) -> None:
        """Stay registered for good."""
        async with self._store.register(self.registered, b"here", ttl=self._nodes.ttl):
            await asyncio.Future()

    async def hold(self) -> None:
        """Hold one lease after another, and revoke some inside their blocks."""
        while not self.is_over:
            with suppress(*NO_ANSWER):
                async with self._store.lease(self._nodes.ttl) as lease:
                    began, until = now(), now() + self._random.uniform(1, 12)
                    while lease.is_held and now() < until and not self.is_over:
                        self._demand(lease.id in self._ledger.renewed_at, "C3", "a lease that has ended is held")
                        await asyncio.sleep(_STEP_SECONDS)
                    if not lease.is_held:
                        self._trace.note("the lease is lost", "leases lost")
                        self._check_loss(began)
                    elif self._random.random() < 0.5:
                        await self._store.revoke(lease.id)
                        self._trace.note("the lease is revoked", "leases revoked")
                        self._demand(not lease.is_held, "C3", "a revoked lease is held")
            await self._pause(1)

    def _check_loss(self, began: float) -> None:
        """Check a loss that has just been seen, of a lease whose block has begun at `began`."""
        if now() - began > _STEP_SECONDS:  # Otherwise the grant may have waited for silent nodes.
            is_needless = self._nodes.has_served(self.machine, now() - _STEP_SECONDS - self._nodes.ttl)
            self._demand(not is_needless, "C5", "a lease is lost, although a node has served all the time")

    async def compete(self) -> None:
        """Work under the lock again and again."""
        while not self.is_over:
            await self._work_under_lock(self._random.choice([0, 2, math.inf, math.inf]))
            await self._pause(1)

    async def _work_under_lock(self, wait: float) -> None:
        ttl, interrupt = self._nodes.ttl, self._random.random() < 0.5
        token, began, ended, is_kept = 0, 0.0, 0.0, False
        try:
            async with self._store.lock(LOCK, ttl=ttl, wait=wait, interrupt=interrupt) as held:
                token, began = held.token, now()
                self._trace.note(f"has the lock with token {token}")
                try:
                    for _ in range(self._random.randrange(25)):
                        self._check_belief(held)
                        if held.is_held or interrupt:
                            await asyncio.sleep(_STEP_SECONDS)
                finally:
                    ended, is_kept = now(), held.is_held
                    if not is_kept and token not in self._ledger.broken:
                        self._check_loss(began)
        except LockLostError:
            self._trace.note(f"has lost token {token}", "locks lost")
            self._demand(not is_kept or token in self._ledger.replaced_at, "C4", f"token {token} was not lost")
        except NO_ANSWER:
            if wait == math.inf or token:
                raise
            self._trace.note("the lock is not to be had", "waits given up")
        else:
            self._trace.note(f"has released token {token}", "locks released")
            could_know = self._nodes.has_served(self.machine, ended - ttl)
            is_lost = not is_kept or (self._ledger.replaced_at.get(token, math.inf) < ended and could_know)
            self._demand(not is_lost, "C4", f"token {token} was lost, and its block has not raised")

    def _check_belief(self, held: Held) -> None:
        """Check a step under the lock, as a system with a fence would."""
        if held.is_held:
            has_lease = self._ledger.lease_at[held.token] in self._ledger.renewed_at
            is_newest = self._ledger.revisions[LOCK] == held.token or held.token in self._ledger.broken
            self._demand(has_lease and is_newest, "C3", f"token {held.token} is held after its end")
