"""Faults: what happens to replicas and their volumes, and what their operator does."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from random import Random
from typing import Final

from pyraft.service import HostError
from rafttest.host_sim.fault_loop import COMMON_SHARES
from rafttest.host_sim.system.disk import VirtualDisk
from rafttest.replica_sim.laws import Judge, has_quorum
from rafttest.service.faults import NodeFaults
from rafttest.service.replicas import Replica, Replicas

FAULTS: Final = {
    **COMMON_SHARES,
    "stop": 0.3,
    "empty": 0.9,  # a volume, as soon as all other replicas are ready
    "return": 0.6,  # an earlier volume is mounted again, under the same condition
    "careless": 0.35,  # both happen whether the others are ready or not
    "scale": 0.4,  # replicas beyond the list come and go
    "list": 0.3,  # it is lengthened and shortened
}
"""Each kind, and the share of the seeds that have it."""
TICK_SECONDS: Final = 0.1
_MOST_REPLICAS: Final = 6
_REFUSED: Final = "the cluster refuses this volume"


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The decisions of a seed. Times are in virtual seconds."""

    listed: int
    seconds: float
    """The time for which there are faults."""
    latency: float
    thread_seconds: float
    """The longest time before work in a thread has its effect, and again before its result comes."""
    snapshot_entries: int
    faults: tuple[str, ...]


def draw_options(random: Random) -> Options:
    """Return the options of a seed."""
    return Options(
        listed=random.choice((1, 2, 3, 3, 3, 3, 3, 3, 4, 5)),
        seconds=random.uniform(8.0, 25.0),
        latency=random.choice((0.0005, 0.005, 0.03)),
        thread_seconds=random.choice((0.0, 0.002, 0.02)),
        snapshot_entries=random.choice((8, 10_000)),
        faults=tuple(name for name, share in FAULTS.items() if random.random() < share),
    )


class Nemesis(NodeFaults[Replica]):
    """Causes the faults, from before the founding on."""

    pause_seconds = 1.0

    def __init__(
        self, cluster: Replicas, judge: Judge, tasks: asyncio.TaskGroup, random: Random, options: Options
    ) -> None:
        super().__init__(cluster, judge, tasks, random)
        self.is_careless = "careless" in options.faults
        self._cluster = cluster
        self._judge = judge
        self._options = options
        self._operator = asyncio.Lock()
        """Volumes, the number of replicas and the list change one after the other."""
        self._kept: dict[Replica, list[VirtualDisk]] = {}

    async def run(self) -> None:
        """Start the replicas, and return when the faults have ended and all run."""
        self.add("stop", self._stop, 2.5)
        self.add("empty", self._empty, 0.7)
        self.add("return", self._return, 2.5)
        self.add("scale", self._scale, 2.5)
        self.add("list", self._change_list, 2.5)
        for replica in self._cluster.all:
            self.run_beside(self._start(replica))
        self.begin(self._options.faults)
        await asyncio.sleep(self._options.seconds)
        await self.end()
        self._judge.note("heal")

    # -- processes

    def nodes(self) -> list[Replica]:
        """As NodeFaults."""
        return self._cluster.all

    async def restart(self, node: Replica) -> None:
        """As NodeFaults."""
        await self.wait(self._random.choice((0.05, 0.7)))
        self._judge.note(f"start {node}")
        await node.restart()

    async def _start(self, replica: Replica) -> None:
        async with self.take(replica):
            await self.restart(replica)

    async def _stop(self) -> None:
        async with self.take() as replica:
            self._judge.note(f"stop {replica}")
            await replica.stop()
            await self.restart(replica)

    # -- volumes

    async def _empty(self) -> None:
        await self._change_volume(returns=False)

    async def _return(self) -> None:
        await self._change_volume(returns=True)

    async def _change_volume(self, returns: bool) -> None:
        """Take the volume of a replica that may be spared. Any that is not ready is such a one, if the others are."""
        async with self._operator:
            for _ in range(20):
                async with self.take() as replica:
                    kept = self._kept.setdefault(replica, [])
                    if (kept or not returns) and await self._may_take_volume(replica):
                        back = kept.pop(self._random.choice((-1, -1, 0))) if returns else None
                        self._swap(replica, back)
                        await self.restart(replica)
                        return
                await asyncio.sleep(TICK_SECONDS / 4)

    async def _may_take_volume(self, replica: Replica) -> bool:
        if self.is_careless:
            return not self._judge.with_data or self._is_data_elsewhere(replica)
        others = [one for one in self._cluster.all if one is not replica]
        return sum(one.is_listed for one in others) >= 2 and await self._cluster.are_ready(others)

    def _is_data_elsewhere(self, replica: Replica) -> bool:
        return any(one.is_listed and one.id in self._judge.with_data for one in self._cluster.all if one is not replica)

    def _swap(self, replica: Replica, volume: VirtualDisk | None) -> None:
        replica.kill(loses_power=self._random.random() < 0.3)
        before = replica.empty() if volume is None else replica.mount(volume)
        self._kept.setdefault(replica, []).append(before)
        point = "volumes emptied" if volume is None else "volumes returned"
        self._judge.note(f"{point}: {replica} in place of node {before.node}", point)
        if not self.is_careless and self._judge.has_served and not has_quorum(self._cluster):
            self._judge.report("T4", f"without node {before.node} there is no quorum of {self._cluster.members()}")

    async def empty_refused_volumes(self) -> None:
        """Do what replicas ask for whose volume the cluster refuses, unless it is the last with data."""
        for replica in self._cluster.all:
            if replica.node.why_not_ready.startswith(_REFUSED) and self._is_data_elsewhere(replica):
                self._judge.note(f"{replica} is refused", "volumes refused")
                self._swap(replica, None)
                await replica.restart()

    async def bring_volumes_back(self) -> bool:
        """Mount the kept volumes of voters, or else those with data. Return False if there is none."""
        members, is_changed = self._cluster.members(), False
        voters = members.voters or self._judge.with_data
        for replica in self._cluster.all:
            kept = self._kept.get(replica, [])
            if replica.id not in voters and (found := [volume for volume in kept if volume.node in voters]):
                kept.remove(found[-1])
                self._swap(replica, found[-1])
                await replica.restart()
                is_changed = True
        return is_changed

    # -- scaling

    async def _scale(self) -> None:
        async with self._operator:
            last = self._cluster.all[-1]
            if not last.is_listed and self._random.random() < 0.5:
                async with self.take(last):
                    self._judge.note(f"scale down {self._cluster.scale_down()}", "replicas removed")
                await self._remove(last)
            elif len(self._cluster) < _MOST_REPLICAS:
                self._judge.note(f"scale up {(added := self._cluster.scale_up())}", "replicas added")
                await self._start(added)

    async def _remove(self, replica: Replica) -> bool:
        asked = self._random.choice([one for one in self._cluster.all if one is not replica])
        with suppress(HostError):
            await asked.run(asked.node.group.change(remove=[replica.id], seconds=2.0))
            return True
        return False

    async def _change_list(self) -> None:
        """Lengthen or shorten it by one, in the order that the manual gives."""
        cluster = self._cluster
        async with self._operator:
            if not self._judge.has_served or not await cluster.are_ready(cluster.all):
                return
            listed, last = len(cluster.all[0].settings.listed), cluster.all[-1]
            if listed > 3 and last.is_listed and not self.is_careless:
                self._judge.note(f"remove {last}", "lists shortened")
                while not await self._remove(last):
                    await self.wait(0.3)
                async with self.take(last):
                    cluster.scale_down()
                listed -= 1
            elif listed < _MOST_REPLICAS:
                self._judge.note("lengthen the list", "lists lengthened")
                listed += 1
            cluster.set_list(listed)
            for replica in cluster.all:
                async with self.take(replica):
                    await replica.stop()
                    await self.restart(replica)
            if len(cluster) < listed:
                await self._start(cluster.scale_up())
