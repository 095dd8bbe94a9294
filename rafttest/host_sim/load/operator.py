"""The simulated operator. Membership changes other than replacing a lost node come from the random test actions."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from pyraft.host import Host, HostError
from rafttest.host_sim.cluster.cluster import Cluster
from rafttest.host_sim.cluster.node import Node, NotUpError, ProcessDiedError
from rafttest.host_sim.options import NEWEST_VERSION
from rafttest.host_sim.simulation import GROUP


class Operator:
    """Upgrades and downgrades programs, and replaces lost nodes."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._sim = cluster.sim
        self._version = 1
        """The newest state machine version supported by the program of the latest rolling restart."""
        self._is_rolling = False

    def replace_programs(self) -> None:
        """Begin a rolling restart with a newer program, or start one node with an older one for a while."""
        sim = self._sim
        if (
            not self._is_rolling
            and self._version < NEWEST_VERSION
            and (self._version == 1 or sim.random.random() < 0.4)
        ):
            self._version += 1
            self._is_rolling = True
            sim.begin(self._roll())
        elif nodes := [node for node in self._cluster.up() if node.newest > 1]:
            node = sim.random.choice(nodes)
            self._install(node, sim.random.randrange(1, node.newest))
            sim.later(0.5 + sim.soon(1.0), lambda: self._install(node, self._version))

    def _install(self, node: Node, version: int) -> None:
        if not self._sim.is_calm and node.newest != version:
            self._sim.note(f"program {node.id} version={version}")
            self._sim.count("programs replaced")
            node.newest = version
            node.kill()

    async def _roll(self) -> None:
        """Restart one node after the other, and then try to upgrade all groups."""
        sim = self._sim
        for node in list(self._cluster.nodes.values()):
            self._install(node, self._version)
            await asyncio.sleep(sim.soon(0.3))

        async def upgrade(host: Host) -> None:
            for group in list(host.groups.values()):
                await group.upgrade()

        while not sim.is_calm:
            await asyncio.sleep(0.2)
            # ValueError: the request size limit may be too small.
            with suppress(HostError, ProcessDiedError, NotUpError, ValueError):
                await sim.random.choice(list(self._cluster.nodes.values())).ask(upgrade)
                break
            if sim.random.random() < 0.1:
                break
        self._is_rolling = False

    async def replace(self, lost: Node) -> None:
        """Replace the node `lost` with a new one in the main group, retrying until done. Other groups go on without
        it.
        """
        cluster = self._cluster
        id, address = cluster.new_node()
        cluster.groups[GROUP].needed.add(id)
        while not await self._change({id: address}, lost.id):
            await asyncio.sleep(0.3)
        cluster.groups[GROUP].needed.discard(lost.id)
        for facts in cluster.groups.values():
            facts.destroyed.add(lost.id)
        lost.retire()
        cluster.allows_changes = True
        self._sim.count("lost nodes replaced")

    async def _change(self, add: dict[int, str], lost: int) -> bool:
        sim = self._sim
        asked = [node for node in self._cluster.serving() if node.id in sim.members.ids]
        if not asked:
            return False
        node = sim.random.choice(asked)
        sim.note(f"change {node.id} add={add} remove={[lost]}")
        try:
            await node.ask(lambda host: host.groups[GROUP].change(add=add, remove=[lost], seconds=3.0))
        except (HostError, ProcessDiedError, KeyError) as error:
            sim.note(f"unchanged {error!r}")
            return False
        return True
