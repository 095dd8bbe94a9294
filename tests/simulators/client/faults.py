"""What happens to nodes, clients and connections. Faults follow one another, and each undoes itself."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from random import Random
from typing import Final

from examples.raftexample.cluster import Cluster
from pyraft.host import HostError
from rafttest.virtual.machine import VirtualMachine
from rafttest.virtual.network import directions_between
from tests.simulators.client.nodes import SESSIONS, Nodes
from tests.simulators.client.programs import LOCK, NO_ANSWER, User
from tests.simulators.service.checked_run import Trace

FAULTS: Final = ("pause", "kill", "outage", "cut", "hide", "stall", "reset", "sessions", "burst", "unlock")
"""Each is a method of `Faults`."""


class Faults:
    """Injects faults. `operator` is a client that belongs to no user."""

    def __init__(self, nodes: Nodes, users: Sequence[User], operator: Cluster, random: Random, trace: Trace) -> None:
        self._nodes = nodes
        self._users = users
        self._operator = operator
        self._random = random
        self._trace = trace
        self._network = nodes.network
        self._outside = VirtualMachine(nodes.network, 99)
        self._outside.start()

    async def inject(self, name: str) -> None:
        """Cause one fault, and return when it is over."""
        seconds = self._random.choice([0.5, 2, 5, 5, 12])
        self._trace.note(f"fault: {name}, {seconds} s")
        await getattr(self, name)(seconds)

    def _some(self, least: int, most: int) -> list[int]:
        ids = self._random.sample(list(self._nodes.machines), self._random.randint(least, most))
        self._trace.note(f"of nodes {ids}, while {self._nodes.leader} leads")
        return ids

    def _minority(self) -> list[int]:
        return self._some(1, len(self._nodes.machines) // 2)

    async def pause(self, seconds: float) -> None:
        """Freeze a minority of the nodes."""
        await self._freeze([self._nodes.machines[id] for id in self._minority()], seconds)

    async def stall(self, seconds: float) -> None:
        """Freeze a client."""
        await self._freeze([self._random.choice(self._users).machine], seconds)

    async def _freeze(self, machines: Sequence[VirtualMachine], seconds: float) -> None:
        for machine in machines:
            machine.pause()
        await asyncio.sleep(seconds)
        for machine in machines:
            machine.resume()

    async def kill(self, seconds: float) -> None:
        """Kill a minority of the nodes."""
        await self._restart(self._minority(), seconds)

    async def outage(self, seconds: float) -> None:
        """Kill a majority of the nodes."""
        size = len(self._nodes.machines)
        await self._restart(self._some(size // 2 + 1, size), seconds)

    async def _restart(self, ids: Sequence[int], seconds: float) -> None:
        for id in ids:
            self._nodes.kill(id, loses_power=self._random.random() < 0.5)
        await asyncio.sleep(seconds)
        for id in ids:
            await self._nodes.start(id)

    async def cut(self, seconds: float) -> None:
        """Cut a minority off from the other nodes. Clients still reach it."""
        await self._partition(self._minority(), list(self._nodes.machines), seconds)

    async def hide(self, seconds: float) -> None:
        """Hide all nodes but one or two from the clients."""
        size = len(self._nodes.machines)
        await self._partition(self._some(size - 2, size - 1), [user.machine.number for user in self._users], seconds)

    async def _partition(self, some: Sequence[int], others: Sequence[int], seconds: float) -> None:
        self._network.cut |= directions_between(some, others)
        await asyncio.sleep(seconds)
        self._network.heal()

    async def reset(self, _: float) -> None:
        """Break half of all connections."""
        self._network.break_some(0.5)
        self._nodes.note_break()

    async def sessions(self, _: float) -> None:
        """Evict the sessions of the users."""
        id = self._nodes.leader or 1
        with suppress(HostError):
            for _count in range(SESSIONS):
                await self._nodes.machines[id].run(self._nodes.groups[id].register_client())

    async def burst(self, _: float) -> None:
        """Let a user begin many reads, which may run into the next fault."""
        user = self._random.choice(self._users)
        user.machine.run(user.burst())

    async def unlock(self, _: float) -> None:
        """Delete the key of the lock, which may run into the next fault."""

        async def delete() -> None:
            await asyncio.sleep(self._random.uniform(0, 3))
            with suppress(*NO_ANSWER):
                await self._operator.delete(LOCK)

        self._outside.run(delete())
