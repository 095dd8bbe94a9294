"""The faults that affect the replicas' processes and their DNS records."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from random import Random
from typing import Final

from pyraft.disk.identity import group_number
from pyraft.service import Node
from rafttest.host_sim.checker.reloads import Reloads
from tests.simulators.deployment.checker import Checker
from tests.simulators.deployment.cluster import Replica, Replicas
from tests.simulators.deployment.dns import Names
from tests.simulators.deployment.stale_volumes import Copies
from tests.simulators.service.node_faults import NodeFaults

_LOOK_SECONDS: Final = 0.05


class Nemesis(NodeFaults[Replica]):
    """Starts the replicas and injects faults, beginning before the cluster is bootstrapped."""

    pause_seconds = 1.0

    def __init__(
        self, cluster: Replicas, checker: Checker, names: Names, tasks: asyncio.TaskGroup, random: Random
    ) -> None:
        super().__init__(cluster, checker, tasks, random)
        self.copies = Copies(cluster, checker)
        self.before_start: Callable[[Replica], None] = lambda _: None
        self._cluster = cluster
        self._checker = checker
        self._names = names
        self._drops_names = False
        self._reloads = Reloads("files")
        self.add("stop", self._stop, 2.5)
        self.add("name-missing", self._drop_names, 4.0)
        self.add("name-wrong", self._mislead_name, 2.5)

    async def run(self, faults: tuple[str, ...], seconds: float) -> None:
        """Start the replicas, and return when the faults have ended and all replicas run."""
        self._names.is_slow = "name-late" in faults
        self._drops_names = "name-missing" in faults
        for replica in self._cluster.all:
            self.run_beside(self.start(replica))
        self.begin(faults)
        if "reload" in faults:
            self.run_beside(self._reload_snapshots())
        await asyncio.sleep(seconds)
        self._names.is_slow = self._drops_names = False
        await self.end()
        self._checker.note("heal")

    # -- processes

    def nodes(self) -> list[Replica]:
        return self._cluster.all

    def check(self, node: Replica) -> None:
        """Raise the node's failure, unless its cluster may have an undetected old volume copy.

        Such a copy violates Raft's assumptions, so it may stop any node.
        """
        if node.cluster_id not in self._checker.with_old_copy:
            super().check(node)

    async def restart(self, node: Replica) -> None:
        """Restart a reserved replica after a random delay, and possibly withhold DNS records meanwhile."""
        await self.wait(self._random.choice((0.05, 0.7)))
        self._checker.note(f"start {node}")
        self._checker.see_start(node)
        self.copies.see_start(node)
        if self._names.is_slow:
            self.run_beside(self._withhold_records([node], self.draw_seconds(0.5)))
        # Missing records matter most to an empty first replica, which decides whether to bootstrap a cluster.
        if self._drops_names and not node.cluster_id and self._random.random() < (0.8 if node.number == 1 else 0.1):
            others = [one for one in self._cluster.all if one is not node]
            self.run_beside(self._withhold_records(others, self._random.uniform(1.0, 4.0)))
        points = self._reloads.points_of_start(node.volume)
        self.before_start(node)
        await node.restart()
        for reached in points.values():
            self._checker.counts.update(reached)

    async def _reload_snapshots(self) -> None:
        """Until the faults end, restart some of the replicas that have a new snapshot, so that they load it."""
        seen: dict[tuple[Node, str], int] = {}
        while not self.is_over():
            await asyncio.sleep(_LOOK_SECONDS)
            for replica in self.free_nodes():
                group = replica.node.group
                status = group.status()
                for origin in ("installed", "made"):
                    count = status.events.get(f"snapshot_{origin}", 0)
                    if count > seen.get((replica.node, origin), 0):
                        seen[replica.node, origin] = count
                        self._reloads.note(replica.volume, group_number(group.name), status.snapshot_index, origin)
                        if not self.is_busy(replica):
                            self.reload(replica._vm, origin)

    async def start(self, replica: Replica) -> None:
        """Start a replica that is down."""
        async with self.take(replica):
            await self.restart(replica)

    async def _stop(self) -> None:
        async with self.take() as replica:
            self._checker.note(f"stop {replica}")
            await replica.stop()
            await self.restart(replica)

    @contextmanager
    def separate(self, replica: Replica, others: Sequence[Replica]) -> Iterator[None]:
        """Block all traffic between `replica` and `others` for the duration of the block."""
        outwards = {(replica.number, other.number) for other in others}
        directions = outwards | {(to, sender) for sender, to in outwards}
        self._checker.note(f"cut {sorted(directions)}")
        self._network.cut |= directions
        try:
            yield
        finally:
            self._network.open(directions)

    # -- DNS

    async def _drop_names(self) -> None:
        replicas = self._random.sample(self._cluster.all, self._random.randint(1, len(self._cluster)))
        await self._withhold_records(replicas, self.draw_seconds(1.0))

    async def _withhold_records(self, replicas: list[Replica], seconds: float) -> None:
        self._checker.note(f"no records of {sorted(one.number for one in replicas)}", "names missing")
        self._names.missing += replicas
        await asyncio.sleep(seconds)
        for replica in replicas:
            self._names.missing.remove(replica)

    async def _mislead_name(self) -> None:
        if len(self._cluster) > 1:
            named, reached = self._random.sample(self._cluster.all, 2)
            self._checker.note(f"the name of replica {named.number} leads to replica {reached.number}", "names wrong")
            self._names.wrong = {named: reached}
            await self.wait(1.5)
            self._names.wrong = {}
