"""Tracks which volumes are old copies, and whether the other replicas can detect that.

Nodes detect an old copy by its start count, which each node remembers for the others. So a copy is certain to be
detected only if it needs another voter, and every other volume of its cluster knows of a later start.
"""

from __future__ import annotations

import json

from rafttest.virtual.disk import VirtualDisk
from tests.simulators.deployment.checker import Checker
from tests.simulators.deployment.cluster import Replica, Replicas
from tests.simulators.deployment.invariants import Exemption


class Copies:
    """Takes volume copies, and exempts a cluster from some invariants if it cannot detect an old copy."""

    def __init__(self, cluster: Replicas, checker: Checker) -> None:
        self.old: list[VirtualDisk] = []
        """The stale volumes: each was started after a different volume with the same node ID had run."""
        self._cluster = cluster
        self._checker = checker
        self._last_started: dict[tuple[str, int], VirtualDisk] = {}
        self._of_sole_voters: list[VirtualDisk] = []

    def take(self, replica: Replica) -> VirtualDisk:
        """Return a copy of a running member's volume, like a disk snapshot."""
        copy = replica.volume.copy()
        self._last_started[replica.cluster_id, replica.id] = replica.volume
        if len(replica.node.group.members.conf_state.voters) == 1:
            self._of_sole_voters += (copy, replica.volume)
        return copy

    def see_rewrite(self, before: VirtualDisk, after: VirtualDisk) -> None:
        """Record that `after` is no copy of `before`, but the same volume after a command has changed it."""
        self._last_started = {key: after if one is before else one for key, one in self._last_started.items()}
        for volumes in (self.old, self._of_sole_voters):
            volumes[:] = [after if one is before else one for one in volumes]

    def see_start(self, replica: Replica) -> None:
        """Record that a replica is starting, and exempt its cluster if an old copy may now go undetected."""
        key, volume = (replica.cluster_id, replica.id), replica.volume
        if key in self._last_started:
            if self._last_started[key] is not volume:
                self.old.append(volume)
            self._last_started[key] = volume
        for one in self._cluster.all:
            if (
                one.volume in self.old
                and one.cluster_id not in self._checker.with_old_copy
                and not self._is_noticed(one)
            ):
                self._checker.with_old_copy.add(one.cluster_id)
                self._checker.exempt(Exemption.OLD_COPY, str(one))

    def _is_noticed(self, copy: Replica) -> bool:
        if "stale" in json.loads(copy.volume.nodes or "{}"):  # A volume that was refused once stays refused.
            return True
        starts = copy.volume.identity.incarnation + (0 if copy.is_up else 1)
        others = [one.volume for one in self._cluster.all if one.cluster_id == copy.cluster_id and one is not copy]
        if not others or copy.volume in self._of_sole_voters:
            return False
        return all(_knows_later_start(volume, copy.id, starts) for volume in others)


def _knows_later_start(volume: VirtualDisk, node: int, starts: int) -> bool:
    """Return True if the node table on `volume` records that `node` was removed, or has started over `starts` times."""
    table = json.loads(volume.nodes or '{"nodes": [], "removed": []}')
    known = {id: incarnation for id, _, _, _, incarnation, _ in table["nodes"]}
    return node in table["removed"] or known.get(node, 0) > starts
