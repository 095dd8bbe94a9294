"""Faults: what happens to the nodes and clients of a run. Each kind comes independently of the others."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import asynccontextmanager, suppress
from random import Random
from typing import Final, cast

from pyraft.service import ChangeRefusedError, HostError
from rafttest.host_sim.system.network import VirtualNetwork
from rafttest.host_sim.system.process import Process
from rafttest.parts_sim.laws import MOST_DRIFT, Judge, virtual_loop
from rafttest.parts_sim.workload import Workload
from rafttest.service import Cluster, ClusterNode

FAULTS: Final = ("crash", "stop", "pause", "cut", "transfer", "snapshot", "clients", "clocks", "upgrade", "rollback")
"""`clients`: they are paused and killed. `clocks`: each machine's has a rate of its own. `upgrade`: restarts bring
version 2, and an operator tries to put it into force. `rollback`: restarts bring either version, and nobody upgrades.
"""
_MEAN_SECONDS: Final = 2.0
_FIRST_CLIENT: Final = 1001


class Nemesis:
    """Causes `faults` until `heal`, and runs the processes of the clients."""

    def __init__(
        self, cluster: Cluster, workload: Workload, judge: Judge, random: Random, faults: Collection[str]
    ) -> None:
        self._cluster = cluster
        self._workload = workload
        self._judge = judge
        self._random = random
        self._faults = faults
        self._clients: dict[int, Process] = {}
        self._busy: set[int] = set()
        """Nodes that are being stopped, started or paused."""
        self._tasks: list[asyncio.Task[None]] = []

    async def begin(self, clients: int) -> None:
        """Give the machines their clocks, and start the clients and the faults."""
        if "clocks" in self._faults:
            for node in self._cluster:
                node.clock_rate = self._draw_rate()
                await node.restart()
        for machine in range(_FIRST_CLIENT, _FIRST_CLIENT + clients):
            self._start_client(machine)
        causes = {
            "crash": self._crash,
            "stop": self._stop,
            "pause": self._pause,
            "cut": self._cut,
            "transfer": self._transfer,
            "snapshot": self._snapshot,
            "clients": self._disturb_client,
            "upgrade": self._upgrade,
        }
        self._tasks = [asyncio.create_task(self._go_on(causes[name])) for name in self._faults if name in causes]

    async def heal(self) -> None:
        """Return when the faults have ended, and all nodes run version 2."""
        await asyncio.gather(*self._tasks)
        self._judge.note("heal")
        for node in self._cluster:
            if node.service is not self._workload.services[2]:
                await node.restart(self._workload.services[2])

    async def _go_on(self, cause: Callable[[], Awaitable[None]]) -> None:
        while True:
            await self._wait(_MEAN_SECONDS)
            if self._workload.is_calm:
                return
            await cause()

    async def _wait(self, mean: float) -> None:
        await asyncio.sleep(min(self._random.expovariate(1 / mean), 3 * mean))

    def _draw_rate(self) -> float:
        return 1 + self._random.choice((-MOST_DRIFT, 0, MOST_DRIFT)) if "clocks" in self._faults else 1.0

    @asynccontextmanager
    async def _some_node(self, what: str) -> AsyncIterator[ClusterNode]:
        """Take a node that no other fault has; often the leader."""
        while not (free := [node for node in self._cluster if node.id not in self._busy]):
            await asyncio.sleep(0.1)
        node = self._random.choice(free + [node for node in free if node.node.group.leader == node.id])
        self._judge.note(f"{what} {node.id}", what)
        self._busy.add(node.id)
        yield node
        self._busy.remove(node.id)

    # -- nodes

    async def _crash(self) -> None:
        async with self._some_node("crashes") as node:
            self._check(node)
            node.kill(loses_power=self._random.random() < 0.5)
            await self._restart(node)

    async def _stop(self) -> None:
        async with self._some_node("stops") as node:
            self._check(node)
            await node.stop()
            await self._restart(node)

    def _check(self, node: ClusterNode) -> None:
        if node.failure is not None:
            raise node.failure

    async def _restart(self, node: ClusterNode) -> None:
        await self._wait(0.5)
        services, service = self._workload.services, node.service
        if "rollback" in self._faults:
            service = services[self._random.choice((1, 2))]
            self._judge.note("start", "rollbacks" if (node.service, service) == (services[2], services[1]) else "")
        elif "upgrade" in self._faults:
            service = services[2]
        await node.restart(service)

    async def _pause(self) -> None:
        async with self._some_node("pauses") as node:
            node.pause()
            await self._wait(1.5)
            node.resume()

    async def _cut(self) -> None:
        async with self._some_node("cuts") as node:
            self._cluster.partition([node])
        await self._wait(2.0)
        self._cluster.heal()

    async def _transfer(self) -> None:
        async with self._some_node("transfers") as node:
            with suppress(HostError):
                await node.run(node.node.group.transfer(self._random.randint(1, len(self._cluster))))

    async def _snapshot(self) -> None:
        async with self._some_node("snapshots") as node:
            with suppress(HostError):
                await node.run(node.node.group.snapshot(seconds=1.0))

    async def _upgrade(self) -> None:
        if "rollback" in self._faults:  # a node that goes back during an upgrade stops, and is meant to
            return
        async with self._some_node("upgrades") as node:
            try:
                await node.upgrade(2)
            except ChangeRefusedError:
                self._judge.note("refused", "upgrades refused")
            except HostError:
                return

    # -- clients

    def _start_client(self, machine: int) -> None:
        process = self._clients[machine] = Process(machine, self._draw_rate())
        client = self._cluster.client(self._workload.services[1], seconds=3.0)
        process.context.copy().run(asyncio.create_task, self._workload.use(client))

    async def _disturb_client(self) -> None:
        if not self._clients:
            return
        loop, process = virtual_loop(), self._random.choice(list(self._clients.values()))
        self._judge.note(f"disturb {process.machine}")
        if self._random.random() < 0.5:
            process.is_paused = True
            await self._wait(1.5)
            loop.resume(process)
        else:
            process.die()
            cast(VirtualNetwork, loop.network).end_process(process, False)
            self._start_client(process.machine)
