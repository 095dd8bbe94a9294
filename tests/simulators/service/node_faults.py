"""The fault loop for a service's nodes. It restarts dead nodes and keeps two faults from using the same node."""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager
from random import Random
from typing import Any, Final, Generic, TypeVar

from rafttest.service.cluster import Cluster, ClusterNode
from rafttest.virtual.fault_loop import FaultLoop
from rafttest.virtual.machine import VirtualMachine
from tests.simulators.service.checked_run import Trace

N = TypeVar("N", bound=ClusterNode)

_POLL_SECONDS: Final = 0.05
_DOOM_SECONDS: Final = 1.0
"""Timeout after which a process scheduled to crash is killed. An idle process might never reach its crash point."""


class NodeFaults(FaultLoop, Generic[N]):
    """The fault loop for nodes, with its tasks in the group `tasks`. A node is busy while a fault stops, starts or
    calls it.
    """

    def __init__(
        self, cluster: Cluster, trace: Trace, tasks: asyncio.TaskGroup, random: Random, pace: float = 1.0
    ) -> None:
        super().__init__(cluster._loop.net, random, pace)
        self._trace = trace
        self._task_group = tasks
        self._busy: set[int] = set()
        """The machine numbers of the busy nodes."""

    # -- hooks for subclasses

    @abstractmethod
    def nodes(self) -> Sequence[N]:
        """Return the nodes that faults may target, whether they are up or not."""

    @abstractmethod
    async def restart(self, node: N) -> None:
        """Restart a reserved node that is down, after a delay."""

    def weight(self, node: N) -> int:
        """Return the relative probability that a fault chooses this running node."""
        return 1

    def check(self, node: N) -> None:
        """Raise the error that stopped the node, if any, before a fault can hide it."""
        if node.failure is not None:
            raise node.failure

    # -- busy nodes

    def is_busy(self, node: N) -> bool:
        """Return True if a fault has reserved the node."""
        return node._vm.number in self._busy

    def reserve(self, node: N) -> None:
        """Keep other faults away from a node, until `release`."""
        self._busy.add(node._vm.number)

    def release(self, node: N) -> None:
        self._busy.remove(node._vm.number)

    def free_nodes(self) -> list[N]:
        return [node for node in self.nodes() if node.is_up and not self.is_busy(node)]

    def _choose_node(self) -> N:
        free = self.free_nodes()
        return self._random.choices(free, [self.weight(node) for node in free])[0]

    @asynccontextmanager
    async def take(self, node: N | None = None) -> AsyncIterator[N]:
        """Reserve `node`, or by default a random running node, as soon as it is free."""
        if node is None:
            await self.until(self.free_nodes)
            node = self._choose_node()
        while self.is_busy(node):
            await self._poll()
        self.check(node)
        self.reserve(node)
        try:
            yield node
        finally:
            self.release(node)

    async def until(self, condition: Callable[[], object]) -> None:
        while not condition():
            await self._poll()

    async def _poll(self) -> None:
        await asyncio.sleep(self._pace * _POLL_SECONDS)

    # -- FaultLoop overrides

    def machines(self) -> list[VirtualMachine]:
        return [node._vm for node in self.nodes()]

    def note(self, text: str) -> None:
        self._trace.note(text)

    def count(self, point: str) -> None:
        self._trace.note(point, point)

    def create_task(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        return self._task_group.create_task(work)

    def choose(self) -> VirtualMachine | None:
        """Return the machine of a random running node that is not busy, or None."""
        return self._choose_node()._vm if self.free_nodes() else None

    def leader(self) -> VirtualMachine | None:
        leaders = [node._vm for node in self.nodes() if node.is_up and node.node.group.leader == node.id]
        return leaders[0] if leaders else None

    def expect_death(self, machine: VirtualMachine) -> None:
        """Reserve the machine's node until it has crashed and restarted."""
        node = next(node for node in self.nodes() if node._vm is machine)
        self.check(node)
        self.reserve(node)
        self.run_beside(self._restart_after_death(node))

    async def _restart_after_death(self, node: N) -> None:
        loop, process = self._network.loop, node._vm.process
        deadline = loop.now + self._pace * _DOOM_SECONDS
        while process.is_alive and loop.now < deadline:
            await self._poll()
            self.check(node)
        process.die()
        self._trace.note(f"crash {node.id}{' with the power' if process.loses_power else ''}", "crashes")
        await self.restart(node)
        self.release(node)
