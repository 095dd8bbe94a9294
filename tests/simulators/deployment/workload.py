"""The test service, its callers, and the readiness prober. They use any replica, whether it is ready or not."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from itertools import count
from random import Random
from typing import Final

from pyraft.service import HostError, LockLostError, Node, State, command, query
from tests.simulators.deployment.checker import Checker
from tests.simulators.deployment.cluster import Replica, Replicas
from tests.simulators.deployment.options import TICK_SECONDS

_LOCKS: Final = 4


class Numbers(State):
    """The test service's state: a list of numbers."""

    values: list[int] = []  # noqa: RUF012

    @command
    def add(self, value: int) -> None:
        self.values.append(value)

    @query
    def read(self) -> list[int]:
        return self.values


class Load:
    """Calls the service, and passes the results to the checker. A call that is not served raises HostError."""

    def __init__(self, cluster: Replicas, checker: Checker) -> None:
        self._cluster = cluster
        self._checker = checker
        self._values = count()

    async def call_at_random(self, random: Random) -> None:
        """Write, read and lock, until cancelled."""
        while True:
            await asyncio.sleep(random.uniform(0.0, 0.4))
            replica, kind = random.choice(self._cluster.all), random.random()
            with suppress(HostError, TimeoutError, LockLostError):
                if kind < 0.35:
                    await self.read(replica)
                elif kind < 0.75:
                    await self.write(replica)
                else:
                    await replica.run(self._lock(replica, f"lock {random.randrange(_LOCKS)}"))

    async def write(self, replica: Replica) -> None:
        """Write a unique number through `replica`, and record it as acknowledged."""
        node, value = replica.node, next(self._values)
        with self._answering(replica, node):
            await replica.call(Numbers.add, value)
        self._checker.acknowledged[node.host.cluster_id][value] = node.group.status().applied
        self._checker.note(f"write {value} on replica {replica.number}", "writes acknowledged")

    async def read(self, replica: Replica) -> None:
        """Read all numbers through `replica`, and check that no acknowledged write is missing."""
        node = replica.node
        known = [*self._checker.acknowledged[node.host.cluster_id]]
        with self._answering(replica, node):
            values = await replica.call(Numbers.read)
        self._checker.see_read(replica, node.host.cluster_id, values, known)

    async def _lock(self, replica: Replica, name: str) -> None:
        node = replica.node
        async with AsyncExitStack() as block:
            with self._answering(replica, node):
                held = await block.enter_async_context(node.lock(name, ttl=2.0, timeout=1.0))
            self._checker.see_token(replica, held.token)

    @contextmanager
    def _answering(self, replica: Replica, node: Node) -> Iterator[None]:
        """Show the checker that the call in the block was served, unless it raises."""
        before = _recovered_members(node)
        yield
        self._checker.see_served(replica, before & _recovered_members(node))
        self._checker.see_answer(replica, node.host.cluster_id, node.group.members)

    async def probe(self) -> None:
        """Until cancelled, show the checker the membership, and each process when it first becomes ready."""
        seen: dict[Replica, Node] = {}
        while True:
            await asyncio.sleep(TICK_SECONDS / 2)
            self._checker.see_members(self._cluster)
            for replica in self._cluster.all:
                if replica.is_up and seen.get(replica) is not replica.node and not replica.node.why_not_ready:
                    seen[replica] = replica.node
                    self._checker.see_ready(replica)


def _recovered_members(node: Node) -> frozenset[int]:
    """Return the members that have refused the last handshake of `node`, since they were recovered without it."""
    refusing = (id for id, peer in node.host.peers().items() if "was recovered without" in (peer.problem or ""))
    return node.group.members.ids.intersection(refusing)
