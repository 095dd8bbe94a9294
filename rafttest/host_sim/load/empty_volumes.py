"""The fault `empty`: initial members start without their volumes for a while, often a majority of them at once.

Meanwhile the nodes that have the data are often down, so that nobody contradicts the emptied ones. Whatever these
acknowledge is lost when their volumes return, and whatever they read denies the earlier writes.
"""

from __future__ import annotations

import asyncio
import math
from contextlib import suppress
from functools import partial
from random import Random
from typing import Final

from pyraft.host import HostError
from rafttest.host_sim.checker.watched_machine import numbered
from rafttest.host_sim.cluster.cluster import Cluster
from rafttest.host_sim.cluster.node import Node
from rafttest.host_sim.cluster.program import Program
from rafttest.virtual.disk import VirtualDisk

_SECONDS: Final = (1.5, 3.0)
"""The range of the time without volumes, which is enough for an election."""
_CALL_SECONDS: Final = 0.2
_MARGIN_SECONDS: Final = 0.01
"""The volumes are back at least this long before the faults end."""


class EmptyVolumes:
    """Takes volumes away, checks that their nodes serve nothing, and gives them back."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._sim = cluster.sim
        self._random = Random(f"{cluster.sim.options.seed} empty volumes")

    def begin(self) -> None:
        """Restart some initial members with empty directories, if the cluster can tell that they are."""
        sim, cluster, random = self._sim, self._cluster, self._random
        left = sim.options.seconds - _MARGIN_SECONDS - sim.loop.now
        founders = [node for node in cluster.nodes.values() if node.given.founders and not node.is_retired]
        if left < _SECONDS[0] or len(founders) < 2:
            return
        count = random.choice((1, len(founders) - 1, len(founders) - 1))
        emptied = random.sample(founders, count)
        if not self._would_be_noticed(emptied):
            return
        seconds = min(left, random.uniform(*_SECONDS))
        others_are_down = random.random() < 0.7
        sim.note(f"empty {[node.id for node in emptied]}")
        sim.count("founders without their volumes", count)
        sim.count("majorities without their volumes", int(others_are_down and 2 * count > sim.options.founders))
        cluster.allows_changes = False  # A new node, which knows no directory, would accept an empty one.
        for node in cluster.nodes.values():
            node.disk.sync()  # Make their records of known nodes survive a power loss.
            if node in emptied:
                self._take_volume(node, seconds * random.choice((1.0, 1.0, 0.8)))
            elif others_are_down:
                node.kill(down_seconds=seconds)
        sim.later(seconds, partial(setattr, cluster, "allows_changes", True))

    def _would_be_noticed(self, emptied: list[Node]) -> bool:
        """Return True if each group keeps an initial member, and all nodes know the directories of these."""
        cluster, ids = self._cluster, {node.id for node in emptied}
        nodes = [node for node in cluster.nodes.values() if not node.is_retired]
        return (
            cluster.allows_changes
            and all(facts.is_settled and not ids.issuperset(facts.founders) for facts in cluster.groups.values())
            and not any(node.is_mistaken for node in nodes)
            and all(node.has_met(other) for node in nodes for other in cluster.nodes.values() if other.id in ids)
            and all(node.has_met(other) for node in emptied for other in nodes)
        )

    def _take_volume(self, node: Node, seconds: float) -> None:
        sim, volume = self._sim, node.disk
        node.kill()
        sim.mistaken.add(node.id)
        sim.emptied.add(node.id)
        node.vm.disk = node.make_disk()
        node.disk.reverted = lambda _: None  # The checker keeps its copy of the real logs.
        sim.later(seconds, partial(self._return_volume, node, volume))
        sim.begin(self._call(node))

    def _return_volume(self, node: Node, volume: VirtualDisk) -> None:
        node.kill()
        node.vm.disk = volume
        self._sim.mistaken.remove(node.id)
        self._sim.emptied.remove(node.id)
        self._sim.note(f"mount {node.id}")

    async def _call(self, node: Node) -> None:
        """Keep calling the groups of `node`, as its application would."""
        while node.id in self._sim.emptied:
            if (program := node.program) is not None and program.host.groups:
                name = self._random.choice(sorted(program.host.groups))
                self._sim.begin(self._expect_refusal(program, name), program.process)
            await asyncio.sleep(_CALL_SECONDS)

    async def _expect_refusal(self, program: Program, name: str) -> None:
        sim, group = self._sim, program.host.groups.get(name)
        if group is None:
            return
        max_age = self._random.choice((None, None, 0.0, math.inf))
        acknowledged = sim.history(name).acknowledged
        sim.count("calls to nodes without their volumes")
        with suppress(HostError, ValueError):  # ValueError: the request size limit may be too small.
            if max_age is None:
                number = sim.next_number()
                await group.propose(numbered(number, sim.application.make_request(self._random, number)))
                fault = f"acknowledges request {number}, which is lost when its volume returns"
            else:
                await group.read(max_age=max_age)
                fault = f"answers a read with max_age={max_age}, and denies {acknowledged} acknowledged requests"
            self._cluster.report("H34", f"in group {name}, node {program.id} has an empty directory, {fault}")
