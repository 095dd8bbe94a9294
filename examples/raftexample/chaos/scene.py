"""Scene: what all faults of a run share: the cluster, its network, who is being worked on, and the counts."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from ..client import Client
from ..cluster_processes import ClusterProcesses
from .disks import Disks
from .links import Links, Way

LEADER_OFTEN = 0.6
"""The leader is chosen for a fault so often; else it is anybody."""


class FailedError(Exception):
    """Something is not as promised; the text is the evidence."""


@dataclass
class Scene:
    """The cluster under faults. `counts`: how many of each kind there were."""

    cluster: ClusterProcesses
    links: Links
    disks: Disks
    client: Client
    rng: random.Random
    members: list[int]
    """The members, also those that are about to leave."""
    voters: list[frozenset[int]]
    """The voters; while they change, those before and those after."""
    counts: Counter[str] = field(default_factory=Counter)
    leader: int = 0
    """The node that leads, as was last seen."""
    seen: dict[int, dict[str, Any]] = field(default_factory=dict)
    """The status of each node that has answered when it was last looked at, several times a second."""
    held: set[int] = field(default_factory=set)
    """Nodes that are being worked on: other faults leave them alone."""
    marks: list[tuple[int, str]] = field(default_factory=list)
    """Nodes and what has happened to each, for the picture; whoever draws it takes them away."""

    def count(self, kind: str, id: int = 0) -> None:
        """Count a fault, which has happened to node `id` if it is one node's."""
        self.counts[kind] += 1
        if id:
            self.marks.append((id, kind))

    def choose(self, most: int) -> list[int]:
        """Return some nodes that run and are left alone, the leader among them more often than not; perhaps none."""
        ids = [id for id in self.cluster.running() if id not in self.held]
        if self.leader not in ids or self.rng.random() > LEADER_OFTEN:
            return self.rng.sample(ids, min(most, len(ids)))
        ids.remove(self.leader)
        return [self.leader, *self.rng.sample(ids, min(most - 1, len(ids)))]

    @contextmanager
    def holding(self, ids: Sequence[int]) -> Iterator[None]:
        """Have other faults leave these nodes alone for the time of a `with` block."""
        self.held.update(ids)
        try:
            yield
        finally:
            self.held.difference_update(ids)

    async def wait_unheld(self, id: int) -> None:
        """Return once nobody works on a node."""
        while id in self.held:
            await asyncio.sleep(0.01)

    def ways_between(self, some: Sequence[int], others: Sequence[int]) -> list[Way]:
        """Return the ways between two groups of nodes, in both directions."""
        return [way for one in some for other in others if one != other for way in ((one, other), (other, one))]

    def can_serve(self, up: set[int]) -> bool:
        """Return True if one of the nodes in `up` reaches a quorum of them, also of the voters that are to come."""
        closed = self.links.closed_ways
        for one in up:
            reached = {other for other in up if not {(one, other), (other, one)} & closed}
            if all(2 * len(reached & voters) > len(voters) for voters in self.voters):
                return True
        return False
