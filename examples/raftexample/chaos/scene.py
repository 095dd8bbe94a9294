"""State shared by all faults of a run: the cluster, its network, reserved nodes and fault counts."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from ..client import Client
from .cluster_processes import ClusterProcesses
from .disks import Disks
from .links import Links, Way

LEADER_OFTEN = 0.6
"""Probability that `Scene.choose` deliberately picks the leader, if it is running and not reserved."""


class FailedError(Exception):
    """A check failed. The message holds the evidence."""


@dataclass
class Scene:
    """The cluster under test. `counts` holds the number of injected faults by kind."""

    cluster: ClusterProcesses
    links: Links
    disks: Disks
    client: Client
    rng: random.Random
    members: list[int]
    """The members, also those that are about to leave."""
    voters: list[frozenset[int]]
    """The voter set; during a change, both the old and the new set."""
    counts: Counter[str] = field(default_factory=Counter)
    leader: int = 0
    """The leader that the last poll found; 0 if no node claimed to lead."""
    seen: dict[int, dict[str, Any]] = field(default_factory=dict)
    """The status of each node that answered the last poll. Polls run several times a second."""
    held: set[int] = field(default_factory=set)
    """Nodes reserved by a fault in progress. Process, disk and snapshot faults skip them; network faults do not."""
    marks: list[tuple[int, str]] = field(default_factory=list)
    """(node id, fault kind) pairs not yet moved to the timeline."""

    def count(self, kind: str, id: int = 0) -> None:
        """Count a fault, and mark it on the timeline for node `id` unless that is 0."""
        self.counts[kind] += 1
        if id:
            self.marks.append((id, kind))

    def choose(self, most: int) -> list[int]:
        """Pick up to `most` running, unreserved nodes, usually including the leader. May return none."""
        ids = [id for id in self.cluster.running() if id not in self.held]
        if self.leader not in ids or self.rng.random() > LEADER_OFTEN:
            return self.rng.sample(ids, min(most, len(ids)))
        ids.remove(self.leader)
        return [self.leader, *self.rng.sample(ids, min(most - 1, len(ids)))]

    @contextmanager
    def holding(self, ids: Sequence[int]) -> Iterator[None]:
        """Reserve the nodes `ids` during a `with` block, so that process, disk and snapshot faults skip them."""
        self.held.update(ids)
        try:
            yield
        finally:
            self.held.difference_update(ids)

    async def wait_unheld(self, id: int) -> None:
        """Wait until no fault has node `id` reserved."""
        while id in self.held:
            await asyncio.sleep(0.01)

    def ways_between(self, some: Sequence[int], others: Sequence[int]) -> list[Way]:
        """Return all (sender, receiver) pairs between two groups of nodes, in both directions."""
        return [way for one in some for other in others if one != other for way in ((one, other), (other, one))]

    def can_serve(self, up: set[int]) -> bool:
        """Return True if some node in `up` reaches a quorum within `up`, of both the current and any incoming
        voters.
        """
        closed = self.links.closed_ways
        for one in up:
            reached = {other for other in up if not {(one, other), (other, one)} & closed}
            if all(2 * len(reached & voters) > len(voters) for voters in self.voters):
                return True
        return False
