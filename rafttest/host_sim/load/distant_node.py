"""The last step of the liveness phase: a new node joins from far away while writes go on, and must become a voter.

The other steps run with fast links and without load, where even a leader that asks too much of a learner promotes it.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from pyraft.host import GroupOptions, HostError, Limits
from rafttest.host_sim.application import Ledger
from rafttest.host_sim.cluster.cluster import Cluster
from rafttest.host_sim.cluster.node import ProcessDiedError
from rafttest.host_sim.load.clients import Clients
from rafttest.host_sim.options import TICK_SECONDS
from rafttest.host_sim.simulation import GROUP, Simulation

_DISTANCE_SECONDS: Final = 0.25
"""What the distance adds to each round trip of the new node."""
_WRITES_PER_SECOND: Final = 20
_CHANGE_SECONDS: Final = 3.0


def is_possible(sim: Simulation) -> bool:
    """Return True if correct code must promote a distant node in this run.

    It need not if the log is compacted faster than the node catches up, or if a round trip outlasts a timeout. The
    fault `options` can cause either, and can limit a link to less than the writes. A user's state machine may be too
    slow or too large for the step.
    """
    options, default = sim.options, GroupOptions()
    group, limits = options.group, options.limits
    round_trip = _DISTANCE_SECONDS + 2 * options.latency * (1.0 + options.jitter)
    # The leader looks at a learner only on ticks, and the clocks may differ, so one tick is held in reserve.
    election_seconds = (group.election_ticks - 1) * TICK_SECONDS
    return (
        type(sim.application) is Ledger
        and "options" not in options.faults
        and group.snapshot_entries >= default.snapshot_entries
        and group.catch_up_entries >= default.catch_up_entries
        and group.snapshot_bytes >= default.snapshot_bytes
        and group.catch_up_bytes >= default.catch_up_bytes
        and limits.connections >= Limits().connections
        and round_trip < min(election_seconds, limits.handshake_seconds, limits.ping_seconds, limits.write_seconds)
    )


class DistantNode:
    """A new node behind a slow link, and the writes to the main group that it has to keep up with."""

    def __init__(self, cluster: Cluster, clients: Clients) -> None:
        """Create the node, which starts soon, and begin to write."""
        self._cluster = cluster
        self._clients = clients
        self._sim = cluster.sim
        self.id, self._address = cluster.new_node()
        self._sim.note(f"distant {self.id}")
        cluster.groups[GROUP].needed.add(self.id)
        cluster.nodes[self.id].vm.slow_down_link(_DISTANCE_SECONDS / 2)
        self._writes: list[asyncio.Task[None]] = []
        self._is_writing = True
        self._writer = self._sim.begin(self._keep_writing())

    async def try_to_promote(self) -> bool:
        """Ask the leader to add the node, unless that is done or under way. Return True if it is a voter.

        A repeated request replaces the goal, and with it the step that the leader has proposed for the earlier one.
        """
        members, leader = self._cluster.groups[GROUP].members, self._cluster.leader_of(GROUP)
        is_asked = self.id in members.ids or (members.goal is not None and self.id in members.goal.voters)
        if not is_asked and leader is not None:
            add = {self.id: self._address}
            with suppress(HostError, ProcessDiedError, KeyError):
                await leader.ask(lambda host: host.groups[GROUP].change(add=add, wait=False, seconds=_CHANGE_SECONDS))
        return self.id in members.voters

    async def end(self) -> None:
        """Stop writing, remove the distance, and wait for the writes in flight."""
        self._is_writing = False
        self._cluster.nodes[self.id].vm.slow_down_link(0.0)
        await self._writer
        await asyncio.gather(*self._writes)

    async def _keep_writing(self) -> None:
        """Write without waiting for replies, since any pause would let the node catch up."""
        while self._is_writing:
            self._writes.append(self._sim.begin(self._write()))
            await asyncio.sleep(1 / _WRITES_PER_SECOND)

    async def _write(self) -> None:
        if (leader := self._cluster.leader_of(GROUP)) is not None:
            await self._clients.propose(leader)
