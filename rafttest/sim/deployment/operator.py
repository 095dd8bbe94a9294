"""Site: what an operator can touch, which is replicas, volumes and lists. It does not know what is wise."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from random import Random
from typing import Final

from rafttest.sim.deployment import admin
from rafttest.sim.deployment import recovery as directories
from rafttest.sim.deployment.checker import Judge
from rafttest.sim.deployment.cluster import Replica, Replicas
from rafttest.sim.deployment.faults import Nemesis
from rafttest.sim.deployment.options import TICK_SECONDS
from rafttest.virtual.disk import VirtualDisk

_REFUSALS: Final = ("the cluster refuses this volume", "neither votes nor serves")


@dataclass
class Site:
    """See the module. A method that changes a volume needs its replica to be reserved."""

    cluster: Replicas
    judge: Judge
    nemesis: Nemesis
    random: Random
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    """The operator does one thing after the other."""
    shelf: dict[int, list[VirtualDisk]] = field(default_factory=dict)
    """By the number of a replica: the volumes that it had before, the oldest first."""

    def add(self, name: str, step: Callable[[], Awaitable[object]], mean_seconds: float) -> None:
        """Add something that the operator does to the faults, with the average time between two of them."""

        async def run() -> None:
            async with self.lock:
                if not self.nemesis.is_over():
                    await step()

        self.nemesis.add(name, run, mean_seconds)

    # -- volumes

    def mount(self, replica: Replica, volume: VirtualDisk | None, point: str = "") -> VirtualDisk:
        """Kill a replica, and give it this volume or an empty one. Return the volume that it had."""
        replica.kill(loses_power=self.random.random() < 0.3)
        self.judge.see_unmount(replica)
        before = replica.empty() if volume is None else replica.mount(volume)
        self.judge.note(f"mount {replica} in place of node {before.node}", point)
        return before

    def exchange(self, replica: Replica, volume: VirtualDisk | None) -> None:
        """Mount an empty volume or one from the shelf, and put the present one on the shelf."""
        for volumes in self.shelf.values():
            if volume in volumes:
                volumes.remove(volume)
        before = self.mount(replica, volume, "volumes emptied" if volume is None else "volumes returned")
        self.shelf.setdefault(replica.number, []).append(before)

    async def find_refused(self, replicas: Sequence[Replica]) -> list[Replica]:
        """Return those of the replicas whose probe asks for another volume."""
        refused = []
        for replica in replicas:
            reason = await admin.probe(replica)
            if any(text in reason for text in _REFUSALS):
                self.judge.note(f"{replica} is refused: {reason}", "volumes refused")
                refused.append(replica)
        return refused

    async def empty(self, replicas: Sequence[Replica]) -> bool:
        """Reserve these replicas, and restart them with empty volumes. Return True if there were any."""
        async with self.stopped(replicas):
            for replica in replicas:
                self.mount(replica, None, "volumes emptied")
        return bool(replicas)

    def recover(self, survivors: Sequence[Replica]) -> Replica | None:
        """Recover the best of these replicas, which are down. Return it, or None if none has data."""
        result = directories.recover(self.cluster._loop, [one.volume for one in survivors])
        if result is None:
            return None
        chosen = next(one for one in survivors if one.volume is result.survivor)
        self.judge.see_recovery(chosen.cluster_id, result.recovered, result.committed)
        self.mount(chosen, result.recovered, "recoveries")
        return chosen

    def recover_cluster(self, survivors: Sequence[Replica]) -> None:
        """Recover the best survivor, and empty all other volumes. All replicas are down."""
        chosen = self.recover(survivors)
        for replica in self.cluster.all:
            if replica is not chosen:
                self.exchange(replica, None)
        if chosen is not None and not chosen.is_listed:  # Empty replicas ask only the listed ones for a cluster.
            self.mount(self.cluster.all[0], self.mount(chosen, None))

    # -- replicas

    @asynccontextmanager
    async def stopped(self, replicas: Sequence[Replica]) -> AsyncIterator[None]:
        """Kill these replicas and reserve them for the block, and start them all at its end."""
        async with AsyncExitStack() as reserved:
            for replica in replicas:
                await reserved.enter_async_context(self.nemesis.take(replica))
                replica.kill()
            yield
            await asyncio.gather(*map(self.nemesis.restart, replicas))

    async def scale_up(self, volume: VirtualDisk | None = None) -> None:
        """Start a further replica, with this volume or an empty one."""
        replica = self.cluster.scale_up()
        self.judge.note(f"scale up {replica}", "" if replica.is_listed else "replicas added")
        async with self.stopped([replica]):
            if volume is not None:
                self.mount(replica, volume, "volumes returned")

    async def scale_down(self) -> Replica:
        """Switch the last replica off for good, and return it."""
        async with self.nemesis.take(self.cluster.all[-1]) as last:
            self.judge.see_unmount(last)
            self.cluster.scale_down()
        self.judge.note(f"scale down {last}", "replicas removed")
        return last

    async def roll_out(self, replicas: Sequence[Replica], waits: bool = False) -> None:
        """Restart one replica after the other, the last first. `waits`: until each is ready, as Kubernetes does."""
        for replica in reversed(replicas):
            async with self.nemesis.take(replica):
                await replica.stop()
                await self.nemesis.restart(replica)
            if waits:
                await self.until_ready([replica])

    async def until_ready(self, replicas: Sequence[Replica]) -> None:
        """Return when these replicas pass the probe."""
        while not await admin.are_ready(replicas):
            await asyncio.sleep(2 * TICK_SECONDS)

    async def remove(self, id: int, asked: Replica) -> bool:
        """Run `pyraft remove` at one replica. Return True if node `id` is no member afterwards."""
        self.judge.may_be_removed.add(id)
        is_done = await admin.remove(asked, id)
        if is_done:
            self.judge.note(f"node {id} is removed", "members removed")
        return is_done

    def others(self, replica: Replica) -> list[Replica]:
        """Return all replicas but this one."""
        return [one for one in self.cluster.all if one is not replica]
