"""NodeFaults: the fault loop for the nodes of a service. It starts those that have died, and keeps faults apart."""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager
from random import Random
from typing import Any, Final, Generic, TypeVar

from rafttest.service.cluster import Cluster, ClusterNode
from rafttest.sim.service.checked_run import Trace
from rafttest.virtual.fault_loop import FaultLoop
from rafttest.virtual.machine import VirtualMachine

N = TypeVar("N", bound=ClusterNode)

_POLL_SECONDS: Final = 0.05
_DOOM_SECONDS: Final = 1.0
"""A doomed process is killed after so long. An idle one might never reach the step or the call at which it dies."""


class NodeFaults(FaultLoop, Generic[N]):
    """See the module. Its tasks belong to `tasks`. A node is busy while a fault stops it, starts it or calls it."""

    def __init__(
        self, cluster: Cluster, trace: Trace, tasks: asyncio.TaskGroup, random: Random, pace: float = 1.0
    ) -> None:
        super().__init__(cluster._loop.net, random, pace)
        self._trace = trace
        self._task_group = tasks
        self._busy: set[int] = set()
        """The numbers of the machines whose nodes are busy."""

    # -- what a simulator supplies

    @abstractmethod
    def nodes(self) -> Sequence[N]:
        """Return the nodes that may have faults, whether they are up or not."""

    @abstractmethod
    async def restart(self, node: N) -> None:
        """Start a busy node that is down, after some time."""

    def weight(self, node: N) -> int:
        """Return how often faults choose a node that is up, compared with others."""
        return 1

    def check(self, node: N) -> None:
        """Raise the error that has stopped a node, before a fault hides it."""
        if node.failure is not None:
            raise node.failure

    # -- busy nodes

    def is_busy(self, node: N) -> bool:
        """Return True if a fault has the node."""
        return node._vm.number in self._busy

    def reserve(self, node: N) -> None:
        """Keep other faults away from a node, until `release`."""
        self._busy.add(node._vm.number)

    def release(self, node: N) -> None:
        """End `reserve`."""
        self._busy.remove(node._vm.number)

    def free_nodes(self) -> list[N]:
        """Return the nodes that are up and not busy."""
        return [node for node in self.nodes() if node.is_up and not self.is_busy(node)]

    def _choose_node(self) -> N:
        free = self.free_nodes()
        return self._random.choices(free, [self.weight(node) for node in free])[0]

    @asynccontextmanager
    async def take(self, node: N | None = None) -> AsyncIterator[N]:
        """Reserve this node, or any that is up, as soon as it is free."""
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
        """Let time pass until `condition()` is true."""
        while not condition():
            await self._poll()

    async def _poll(self) -> None:
        await asyncio.sleep(self._pace * _POLL_SECONDS)

    # -- for the fault loop

    def machines(self) -> list[VirtualMachine]:
        """As FaultLoop."""
        return [node._vm for node in self.nodes()]

    def note(self, text: str) -> None:
        """As FaultLoop."""
        self._trace.note(text)

    def count(self, point: str) -> None:
        """As FaultLoop."""
        self._trace.note(point, point)

    def create_task(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """As FaultLoop."""
        return self._task_group.create_task(work)

    def choose(self) -> VirtualMachine | None:
        """As FaultLoop; a busy node is spared."""
        return self._choose_node()._vm if self.free_nodes() else None

    def leader(self) -> VirtualMachine | None:
        """As FaultLoop."""
        leaders = [node._vm for node in self.nodes() if node.is_up and node.node.group.leader == node.id]
        return leaders[0] if leaders else None

    def expect_death(self, machine: VirtualMachine) -> None:
        """Reserve the node until it has died and runs again."""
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
