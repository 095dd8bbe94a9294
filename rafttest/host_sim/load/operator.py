"""Operator: replaces a node whose directory is lost. All other changes of members are drawn calls."""

from __future__ import annotations

import asyncio

from pyraft.host import HostError
from rafttest.host_sim.cluster.cluster import Cluster
from rafttest.host_sim.cluster.node import Node, ProcessDiedError
from rafttest.host_sim.simulation import GROUP


class Operator:
    """See the module."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._sim = cluster.sim

    async def replace(self, lost: Node) -> None:
        """Replace a node in the main group, until it is done. Other groups go on without it."""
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
