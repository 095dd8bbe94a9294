"""Liveness phase: after the faults each group of which a quorum runs must find a leader, though nobody asks it.
Then every member must serve again, and all must have the same state.
"""

from __future__ import annotations

import asyncio
from typing import Final

from pyraft.host import HasDigest
from rafttest.host_sim.checker.watched_machine import Watched
from rafttest.host_sim.cluster.cluster import Cluster
from rafttest.host_sim.cluster.node import Node
from rafttest.host_sim.load.clients import Clients
from rafttest.host_sim.load.operator import Operator
from rafttest.host_sim.simulation import GROUP, SIDE

_SECONDS: Final = 40.0
"""The time that a cluster has for all of it."""
_LOOK_SECONDS: Final = 0.05


def _digest(machine: Watched | None) -> bytes:
    """Return the digest of a state; empty if the application has none."""
    return machine.inner.digest() if machine is not None and isinstance(machine.inner, HasDigest) else b""


class LivenessPhase:
    """See the module."""

    def __init__(self, cluster: Cluster, clients: Clients, operator: Operator) -> None:
        self._cluster = cluster
        self._clients = clients
        self._operator = operator
        self._sim = cluster.sim

    async def run(self) -> None:
        """End all faults, and see what follows."""
        sim = self._sim
        sim.note("heal")
        sim.is_calm = True
        sim.network.open(set(sim.network.cut))
        sim.network.no_descriptors = 0.0
        for node in self._cluster.nodes.values():
            node.disk.slow_seconds = 0.0
            node.disk.fails_after = None
            node.disk.refuses_state = False
            if node.files is not None:
                node.files.is_full = False
            if node.process is not None:
                sim.loop.resume(node.process)
            node.start()
        end = sim.loop.now + _SECONDS
        while leaderless := [name for name in (GROUP, SIDE) if not self._has_leader(name)]:
            if sim.loop.now > end:
                sim.report("H10", f"group {leaderless[0]} has a quorum and no leader: {self._describe(leaderless[0])}")
                return
            await asyncio.sleep(_LOOK_SECONDS)
        served: set[int] = set()
        while not (self._are_settled() and served >= sim.members.ids and self._are_equal()):
            if sim.loop.now > end:
                sim.report("H10", f"{_SECONDS} s after the last fault, served by {sorted(served)}: {self._describe()}")
                return
            await self._ask_others(served)
            await asyncio.sleep(_LOOK_SECONDS)
        digests = {node.id: _digest(node.machine(GROUP)) for node in self._cluster.members()}
        if len(set(digests.values())) > 1:
            sim.report("H7", f"all members have applied the same, and their states differ: {digests}")
        await self._ask_second_group(end)

    def _quorum_of(self, name: str) -> list[Node]:
        """Return the voters of a group that have it open; none if they are no quorum."""
        opened = [node for node in self._cluster.serving() if node.machine(name) is not None]
        voters = self._sim.members.voters if name == GROUP else {id for node in opened for id in node.groups[name]}
        running = [node for node in opened if node.id in voters]
        return running if 2 * len(running) > len(voters) else []

    def _has_leader(self, name: str) -> bool:
        """Tell whether some node leads the group, or none can."""
        hosts = [node.host for node in self._cluster.serving() if node.host is not None and name in node.host.groups]
        return not self._quorum_of(name) or any(host.groups[name].leader == host.node for host in hosts)

    async def _ask_second_group(self, end: float) -> None:
        """Ask each of its members for a write and a read, if they are a quorum."""
        sim = self._sim
        served: set[int] = set()
        while waiting := [node for node in self._quorum_of(SIDE) if node.id not in served]:
            if sim.loop.now > end:
                sim.report("H10", f"group {SIDE} is served by {sorted(served)} alone: {self._describe(SIDE)}")
                return
            if await self._clients.propose(waiting[0], SIDE) and await self._clients.read(waiting[0], SIDE):
                served.add(waiting[0].id)
            await asyncio.sleep(_LOOK_SECONDS)
        sim.count("second groups that served at the end", int(bool(served)))

    async def _ask_others(self, served: set[int]) -> None:
        """Ask each member that has not served yet for a write and a read."""
        for node in self._cluster.members():
            if node.id not in served and await self._clients.propose(node) and await self._clients.read(node):
                served.add(node.id)

    def _are_settled(self) -> bool:
        members = self._sim.members
        return (
            bool(members.ids)
            and members.goal is None
            and not members.is_joint
            and not any(node.is_mistaken or node.is_retired for node in self._cluster.members())
            and all(node.is_ready for node in self._cluster.members())
        )

    def _are_equal(self) -> bool:
        applied = len(self._sim.history(GROUP).applied)
        machines = [node.machine(GROUP) for node in self._cluster.members()]
        return all(machine is not None and machine.place == applied for machine in machines)

    def _describe(self, name: str = GROUP) -> str:
        """Say where the nodes are, for people."""
        sim = self._sim
        parts = [f"{len(sim.history(name).applied)} requests applied, members {sim.members}"]
        for node in self._cluster.nodes.values():
            if node.host is None or name not in node.host.groups:
                parts.append(f"node {node.id}: {'retired' if node.is_retired else 'not open'}")
                continue
            group = node.host.groups[name]
            status = group.status()
            peers = {id: peer.problem for id, peer in node.host.peers().items() if peer.problem}
            parts.append(
                f"node {node.id}: leader {status.leader}, term {status.term}, applied {status.applied}, "
                f"commit {status.core.hard_state.commit}, waits because {status.why_waiting!r}, peers {peers}"
            )
        return "\n    ".join(parts)
