"""Site: an operator's actions on replicas, volumes and lists of initial members. It does not check their safety."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from random import Random
from typing import Final

from rafttest.virtual.disk import VirtualDisk
from tests.simulators.deployment import admin
from tests.simulators.deployment import recovery as directories
from tests.simulators.deployment.checker import Checker
from tests.simulators.deployment.cluster import Replica, Replicas
from tests.simulators.deployment.faults import Nemesis
from tests.simulators.deployment.options import TICK_SECONDS

_REFUSALS: Final = ("the cluster refuses this volume", "neither votes nor serves")


@dataclass
class Site:
    """The actions available to an operator. Reserve a replica before calling a method that changes its volume."""

    cluster: Replicas
    checker: Checker
    nemesis: Nemesis
    random: Random
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Ensures that the operator performs one action at a time."""
    shelf: dict[int, list[VirtualDisk]] = field(default_factory=dict)
    """The volumes that each replica had earlier, oldest first, by replica number."""

    def add(self, name: str, step: Callable[[], Awaitable[object]], mean_seconds: float) -> None:
        """Register the operator action `step` as a fault that happens every `mean_seconds` on average."""

        async def run() -> None:
            async with self.lock:
                if not self.nemesis.is_over():
                    await step()

        self.nemesis.add(name, run, mean_seconds)

    # -- volumes

    def mount(self, replica: Replica, volume: VirtualDisk | None, point: str = "") -> VirtualDisk:
        """Kill `replica`, and mount `volume`, or an empty volume if it is None. Return the previous volume."""
        replica.kill(loses_power=self.random.random() < 0.3)
        self.checker.see_unmount(replica)
        before = replica.empty() if volume is None else replica.mount(volume)
        self.checker.note(f"mount {replica} in place of node {before.node}", point)
        return before

    def exchange(self, replica: Replica, volume: VirtualDisk | None) -> None:
        """Mount `volume` from `shelf`, or an empty volume if it is None, and move the previous volume to `shelf`."""
        for volumes in self.shelf.values():
            if volume in volumes:
                volumes.remove(volume)
        before = self.mount(replica, volume, "volumes emptied" if volume is None else "volumes returned")
        self.shelf.setdefault(replica.number, []).append(before)

    async def find_refused(self, replicas: Sequence[Replica]) -> list[Replica]:
        """Return the replicas whose readiness probe says that the cluster refuses their volume."""
        refused = []
        for replica in replicas:
            reason = await admin.probe(replica)
            if any(text in reason for text in _REFUSALS):
                self.checker.note(f"{replica} is refused: {reason}", "volumes refused")
                refused.append(replica)
        return refused

    async def empty(self, replicas: Sequence[Replica]) -> bool:
        """Reserve these replicas, and restart them with empty volumes. Return True if there were any."""
        async with self.stopped(replicas):
            for replica in replicas:
                self.mount(replica, None, "volumes emptied")
        return bool(replicas)

    def recover(self, survivors: Sequence[Replica]) -> Replica | None:
        """Run `recover` on the most up-to-date of the stopped `survivors`. Return it, or None if none has data."""
        result = directories.recover(self.cluster._loop, [one.volume for one in survivors])
        if result is None:
            return None
        chosen = next(one for one in survivors if one.volume is result.survivor)
        self.checker.see_recovery(chosen.cluster_id, result.recovered, result.committed)
        self.mount(chosen, result.recovered, "recoveries")
        return chosen

    def recover_cluster(self, survivors: Sequence[Replica]) -> None:
        """Recover the most up-to-date survivor, and empty all other volumes. All replicas must be down."""
        chosen = self.recover(survivors)
        for replica in self.cluster.all:
            if replica is not chosen:
                self.exchange(replica, None)
        if chosen is not None and not chosen.is_listed:  # Empty replicas contact only listed ones to find a cluster.
            self.mount(self.cluster.all[0], self.mount(chosen, None))

    def go_back(self, cluster_id: str) -> None:
        """Readmit the volumes of a cluster that a recovery has replaced, and empty all others. All must be down."""
        for replica in self.cluster.all:
            if replica.cluster_id != cluster_id:
                self.mount(replica, None, "volumes emptied")
            elif (readmitted := directories.readmit(self.cluster._loop, replica.volume)) is not None:
                self.nemesis.copies.see_rewrite(self.mount(replica, readmitted, "readmissions"), readmitted)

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
        """Start an additional replica with `volume`, or with an empty volume if it is None."""
        replica = self.cluster.scale_up()
        self.checker.note(f"scale up {replica}", "" if replica.is_listed else "replicas added")
        async with self.stopped([replica]):
            if volume is not None:
                self.mount(replica, volume, "volumes returned")

    async def scale_down(self) -> Replica:
        """Shut the last replica down permanently, and return it."""
        async with self.nemesis.take(self.cluster.all[-1]) as last:
            self.checker.see_unmount(last)
            self.cluster.scale_down()
        self.checker.note(f"scale down {last}", "replicas removed")
        return last

    async def roll_out(self, replicas: Sequence[Replica], waits: bool = False) -> None:
        """Restart the replicas one by one, last first. With `waits`, wait until each is ready, as Kubernetes does."""
        for replica in reversed(replicas):
            async with self.nemesis.take(replica):
                await replica.stop()
                await self.nemesis.restart(replica)
            if waits:
                await self.until_ready([replica])

    async def until_ready(self, replicas: Sequence[Replica]) -> None:
        """Wait until all `replicas` pass the readiness probe."""
        while not await admin.are_ready(replicas):
            await asyncio.sleep(2 * TICK_SECONDS)

    async def remove(self, id: int, asked: Replica) -> bool:
        """Run `pyraft remove` at `asked`. Return True if node `id` is not a member afterwards."""
        self.checker.may_be_removed.add(id)
        is_done = await admin.remove(asked, id)
        if is_done:
            self.checker.note(f"node {id} is removed", "members removed")
        return is_done

    def others(self, replica: Replica) -> list[Replica]:
        return [one for one in self.cluster.all if one is not replica]
