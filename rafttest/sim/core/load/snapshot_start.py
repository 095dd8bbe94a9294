"""Snapshot start: a new member starts from a copy of the leader's snapshot, without a hard state.

The spare nodes stay down until they are voters, so they have promised nothing, and all invariants must hold. A node
that still waits when the faults end starts empty.
"""

from __future__ import annotations

from random import Random
from typing import Final

from pyraft import MemoryStorage, Role
from raftpb.confchange import ConfChange
from raftpb.enums import ADD_NODE
from rafttest.sim.core.checker.oracle import is_voter
from rafttest.sim.core.cluster.node import SimNode
from rafttest.sim.core.load.workload import Workload
from rafttest.sim.core.schedule import TICK
from rafttest.sim.core.simulation import Simulation

_ADD: Final = 0.03
"""The probability in each tick that a leader is asked to add a waiting node. Random changes alone seldom do it."""


class SnapshotStart:
    """Starts each spare node from a leader's snapshot that lists it as a voter."""

    def __init__(self, sim: Simulation, workload: Workload) -> None:
        self.sim = sim
        self.workload = workload
        self.random = Random(f"{sim.options.seed} snapshot start")

    def begin(self) -> None:
        """Stop the spare nodes, if this seed has the fault. Call this before the first membership change."""
        sim = self.sim
        if not sim.options.snapshot_start:
            return
        for node in sim.nodes.values():
            if node.id > sim.options.voters:
                node.awaits_snapshot = True
                if node.is_up:
                    node.crash()
        sim.schedule.after(TICK, self._start_added_nodes)

    def _start_added_nodes(self) -> None:
        sim = self.sim
        waiting = [node for node in sim.nodes.values() if node.awaits_snapshot and not node.is_lost]
        if not waiting:
            return
        sim.schedule.after(TICK, self._start_added_nodes)
        for leader in sim.up():
            if sim.checker.lives[leader.id].role is Role.StateLeader and not leader.is_paused():
                for node in waiting:
                    if node.awaits_snapshot and is_voter(leader.conf, node.id):
                        self._start_from(leader, node)
                if "change" in sim.options.intervals and self.random.random() < _ADD:
                    self.workload.change_at(leader, ConfChange(ADD_NODE, self.random.choice(waiting).id))

    def _start_from(self, leader: SimNode, node: SimNode) -> None:
        sim = self.sim
        leader.keep_snapshot(0)
        snapshot = leader.disk.cache.snapshot()
        if not is_voter(snapshot.metadata.conf_state, node.id):
            return
        storage = MemoryStorage()
        storage.apply_snapshot(snapshot)
        node.disk.replace(storage)
        sim.note(f"copy {node.id} {leader.id} {snapshot.metadata.index}")
        sim.count("members started from a snapshot alone")
        # The leader's first message tells the node the term, so give the node a chance to campaign before that.
        link = (leader.id, node.id)
        sim.network.cut.add(link)
        ticks = self.random.randrange(1, 6) * sim.options.election_tick
        sim.schedule.after(ticks * TICK, lambda: sim.network.cut.discard(link))
        node.awaits_snapshot = False
        node.restart()
