"""Copies: which volumes are old copies, and whether the other replicas can tell.

Nodes tell copies apart by the number of starts, which each of them remembers of the others. So a copy is certain to be
noticed only if it needs another voter, and every other volume of its cluster knows of a later start.
"""

from __future__ import annotations

import json

from rafttest.sim.deployment.checker import Judge
from rafttest.sim.deployment.cluster import Replica, Replicas
from rafttest.sim.deployment.invariants import Exemption
from rafttest.virtual.disk import VirtualDisk


class Copies:
    """See the module."""

    def __init__(self, cluster: Replicas, judge: Judge) -> None:
        self.old: list[VirtualDisk] = []
        """The volumes that have started after another volume of the same node."""
        self._cluster = cluster
        self._judge = judge
        self._last_started: dict[tuple[str, int], VirtualDisk] = {}
        self._of_sole_voters: list[VirtualDisk] = []

    def take(self, replica: Replica) -> VirtualDisk:
        """Return a copy of the volume of a running member, as a disk snapshot makes it."""
        copy = replica.volume.copy()
        self._last_started[replica.cluster_id, replica.id] = replica.volume
        if len(replica.node.group.members.conf_state.voters) == 1:
            self._of_sole_voters += (copy, replica.volume)
        return copy

    def see_start(self, replica: Replica) -> None:
        """Take note that a replica starts, and exempt its cluster if an old copy may now go unnoticed."""
        key, volume = (replica.cluster_id, replica.id), replica.volume
        if key in self._last_started:
            if self._last_started[key] is not volume:
                self.old.append(volume)
            self._last_started[key] = volume
        for one in self._cluster.all:
            if one.volume in self.old and one.cluster_id not in self._judge.with_old_copy and not self._is_noticed(one):
                self._judge.with_old_copy.add(one.cluster_id)
                self._judge.exempt(Exemption.OLD_COPY, str(one))

    def _is_noticed(self, copy: Replica) -> bool:
        if "stale" in json.loads(copy.volume.nodes or "{}"):  # It was refused once, and stays so.
            return True
        starts = copy.volume.identity.incarnation + (0 if copy.is_up else 1)
        others = [one.volume for one in self._cluster.all if one.cluster_id == copy.cluster_id and one is not copy]
        if not others or copy.volume in self._of_sole_voters:
            return False
        return all(_knows_later_start(volume, copy.id, starts) for volume in others)


def _knows_later_start(volume: VirtualDisk, node: int, starts: int) -> bool:
    """Return True if the table of nodes in `volume` has a later start of `node`, or its removal."""
    table = json.loads(volume.nodes or '{"nodes": [], "removed": []}')
    known = {id: incarnation for id, _, _, _, incarnation, _ in table["nodes"]}
    return node in table["removed"] or known.get(node, 0) > starts
