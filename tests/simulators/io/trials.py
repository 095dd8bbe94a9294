"""Trials: one event in a healthy, idle group. No fault excuses a loss, a delay or a copy, so the bounds are tight."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from pyraft.host import Limits
from rafttest.seeds.violation import demand

from .cluster import Cluster
from .plain import Plain
from .traffic import Traffic
from .world import World

_REACH_SECONDS: Final = 3.0
"""More than the longest pause between two dials, and far less than the timeout of one."""
_FINISH_SECONDS: Final = 20.0
_STORM_READS: Final = 200
_PROBES: Final = 16
"""A leader repeats a probe at the 1st, 2nd, 4th... answer after a tick: 8 times for a storm, which a tick may split."""


class Trials:
    """See the module. The group has a learner."""

    def __init__(self, world: World, cluster: Cluster, leader: Plain) -> None:
        self._world = world
        self._options = world.options
        self._cluster = cluster
        self._leader = leader
        members = leader.conf_state
        can_spare_voter = len(members.voters) >= 3 and not members.voters_outgoing
        spare = {*members.learners, *(members.voters if can_spare_voter else ())} - {leader.id}
        self._follower = world.random.choice(sorted(spare))
        """The id of a member that the quorum does not need."""

    async def run(self) -> None:
        """Run the trial that the options name, and check the bytes that were sent meanwhile."""
        world, cluster, name = self._world, self._cluster, self._options.trial
        follower = cluster.programs[self._follower]
        trials = {
            "writes at the leader": lambda: self._write_burst(self._leader),
            "writes at a follower": lambda: self._write_burst(follower),
            "reads at the leader": lambda: self._read_burst(self._leader),
            "reads at a follower": lambda: self._read_burst(follower),
            "return": self._return_under_reads,
            "move": self._move,
        }
        world.note(f"trial: {name}; the leader is {self._leader.id}, the follower {follower.id}")
        world.network.traffic = Traffic()
        began = world.loop.now
        await trials[name]()
        await self._wait(self._have_all_applied, "catch-up", "not all members have applied the leader's log")
        members = len(cluster.members())
        # The leader probes a follower that returns, and each one whose queue has overflowed.
        probed = members - 1 if self._options.has_small_queues else int(name == "return")
        world.network.traffic.check(len(cluster.machines), world.loop.now - began, members + probed * _PROBES)
        world.count(f"trials: {name}")

    async def _write_burst(self, program: Plain) -> None:
        tags = {self._cluster.write(program, self._options.burst_bytes) for _ in range(self._options.burst)}
        await self._expect_all(lambda: tags.issubset(self._world.checker.newest.tags), "writes")

    async def _read_burst(self, program: Plain) -> None:
        tags = {self._cluster.read(program) for _ in range(self._options.burst)}
        await self._expect_all(lambda: tags.isdisjoint(program.reads.waiting), "reads")

    async def _expect_all(self, is_done: Callable[[], bool], requests: str) -> None:
        if self._options.has_small_queues:  # they may drop a part
            await asyncio.sleep(1.0)
            return
        await self._wait(is_done, "bursts", f"not all of {self._options.burst} {requests} have completed")
        if self._options.burst > Limits().queued_messages:
            self._world.count("bursts above the default of queued_messages")

    async def _return_under_reads(self) -> None:
        """A follower misses a burst. The heartbeats of a storm of reads reach it before the leader's first probe."""
        self._cluster.stop(self._follower)
        await asyncio.sleep(0.5)
        await self._write_burst(self._leader)
        await asyncio.sleep(Limits().last_retry_seconds)  # a failed dial drops the appends that still wait
        self._cluster.start(self._follower)
        await self._wait_until_reached()
        for _ in range(_STORM_READS):
            self._cluster.read(self._leader)

    async def _move(self) -> None:
        await self._cluster.move(self._follower)
        await self._wait_until_reached()

    async def _wait_until_reached(self) -> None:
        """Return before the follower's first answer has reached the leader."""
        deadline = self._world.loop.now + _REACH_SECONDS
        problem = f"node {self._follower} has heard of no leader {_REACH_SECONDS:.0f} s after its start"
        while not self._cluster.programs[self._follower].node.status().soft_state.leader:
            demand(self._world.loop.now < deadline, "reaching", problem)
            await asyncio.sleep(self._options.latency / 2)

    def _have_all_applied(self) -> bool:
        last = self._cluster.disks[self._leader.id].saved.last_index
        return all(self._cluster.programs[id].state.index >= last for id in self._cluster.members())

    async def _wait(self, is_done: Callable[[], bool], invariant: str, problem: str) -> None:
        deadline = self._world.loop.now + _FINISH_SECONDS
        while not is_done():
            demand(self._world.loop.now < deadline, invariant, f"{problem} in {_FINISH_SECONDS:.0f} s without faults")
            await asyncio.sleep(0.1)
