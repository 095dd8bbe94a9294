"""Faults: the common ones, and those that need to know an own loop. Membership changes count among them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Final

from raftpb import ConfChange, ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState
from rafttest.virtual.fault_loop import FaultLoop
from rafttest.virtual.machine import VirtualMachine
from rafttest.virtual.network import directions_between

from .cluster import Cluster
from .options import KIB, MAX_NODES
from .plain import STEPS, Plain
from .state import members_of
from .world import World

_VOTER: Final = ConfChangeType.ConfChangeAddNode
_LEARNER: Final = ConfChangeType.ConfChangeAddLearnerNode
_REMOVE: Final = ConfChangeType.ConfChangeRemoveNode
_TRANSITIONS: Final = (
    ConfChangeTransition.ConfChangeTransitionAuto,
    ConfChangeTransition.ConfChangeTransitionJointImplicit,
    ConfChangeTransition.ConfChangeTransitionJointExplicit,
)


class Faults(FaultLoop):
    """See the module. `options.FAULT_SHARES` says how many seeds have each."""

    def __init__(self, world: World, cluster: Cluster) -> None:
        super().__init__(world.network, world.random)
        self._world = world
        self._cluster = cluster
        self.add("crash-at-step", self.crash_at_step, 1.5)
        self.add("power-in-ready", self.lose_power_in_ready, 3.0)
        self.add("power-before-sync", self.lose_power_before_sync, 4.0)
        self.add("needed-follower", self.lose_needed_follower, 4.0)
        self.add("blackout", self.blackout, 8.0)
        self.add("break-connections", lambda: world.network.break_some(0.5), 2.0)
        self.add("silence-connections", lambda: world.network.silence_some(0.3), 8.0)
        self.add("interrupt-snapshot", self.interrupt_snapshot, 2.0)
        self.add("stale-leader", self.stale_leader, 1.5)
        self.add("transfer", self.transfer, 2.0)
        self.add("change", self.change_members, 1.5)
        self.add("large-entry", self.write_large_entry, 3.0)
        self.add("burst", lambda: self.burst(cluster.write), 5.0)
        self.add("read-storm", lambda: self.burst(cluster.read), 4.0)
        self.add("move", self.move, 4.0)

    def machines(self) -> list[VirtualMachine]:
        return list(self._cluster.machines.values())

    def leader(self) -> VirtualMachine | None:
        leader = self._cluster.leader()
        return None if leader is None else self._cluster.machines[leader.id]

    def note(self, text: str) -> None:
        self._world.note(text)

    def count(self, point: str) -> None:
        self._world.count(point)

    def create_task(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        return self._world.start_task(work)

    async def end(self) -> None:
        await super().end()
        self._world.fatal_step = ""
        self._world.before_sync = None
        self._world.on_snapshot_sent = None
        if "silence-connections" in self._world.options.faults:
            self._network.silence_some(0.3)  # once more, since other faults replace most silent connections

    def crash_at_step(self) -> None:
        """Kill the next process that does a certain step. A crash at a random time hardly ever meets the rare ones."""
        self._world.fatal_step = self._random.choice(STEPS)

    def interrupt_snapshot(self) -> None:
        """Kill the receiver of the next snapshot, or break all connections, before or while it is on its way."""
        self._world.on_snapshot_sent = self._interrupt

    def _interrupt(self, receiver: int) -> None:
        self._world.on_snapshot_sent = None
        self.count("snapshots interrupted")
        cause = self._random.choice((self._cluster.machines[receiver].kill, self._break_all))
        self._later(self._random.choice((0.0, 0.2)) * self._random.random(), cause)

    def _break_all(self) -> None:
        self._network.break_some(1.0)

    def lose_power_in_ready(self) -> None:
        """Let the power fail between two steps of a Ready."""
        if machine := self.choose():
            self._doom(machine)

    def lose_power_before_sync(self) -> None:
        """Let the power of the next leader fail that has sent appends, and has not saved their entries yet."""
        if self._world.before_sync is None:
            self._world.before_sync = self._lose_sender

    def _lose_sender(self, id: int, has_sent_appends: bool) -> None:
        if has_sent_appends:
            self._world.before_sync = None
            self.count("power losses after appends had left, before their sync")
            self._cluster.machines[id].kill(loses_power=True)

    async def lose_needed_follower(self) -> None:
        """Let a write depend on a follower that fails to save it. Then the others must do without the leader."""
        leader = self._cluster.leader()
        if leader is None or len(leader.conf_state.voters) < 2:
            return
        followers = sorted(set(leader.conf_state.voters) - {leader.id})
        needed = self._random.sample(followers, len(leader.conf_state.voters) // 2)
        outwards = {(leader.id, id) for id in followers}

        def lose_follower(id: int, _: bool) -> None:
            if id == needed[0]:
                self._world.before_sync = None
                self.count("power losses of a needed follower before its sync")
                self._network.cut |= outwards
                self._cluster.machines[id].kill(loses_power=True)

        self.note(f"node {leader.id} reaches only {needed}")
        self._network.cut |= outwards - {(leader.id, id) for id in needed}
        self._world.before_sync = lose_follower
        self._cluster.write(leader)
        await asyncio.sleep(4.0)
        self._world.before_sync = None
        self._network.open(outwards)

    def blackout(self) -> None:
        """Let the power of all machines fail at about the same time."""
        self.count("blackouts")
        for machine in self._up():
            self._doom(machine)

    def _doom(self, machine: VirtualMachine) -> None:
        machine.process.loses_power = True
        machine.process.doom_after_calls(self._random.randint(1, 30))

    async def stale_leader(self) -> None:
        """Cut the leader off, and let it append more entries than the others commit until it returns."""
        leader = self._cluster.leader()
        if leader is None:
            return
        self.note(f"node {leader.id} is cut off with a burst of writes")
        directions = directions_between([leader.id], range(1, MAX_NODES + 1))
        self._network.cut |= directions
        for _ in range(self._random.choice((5, 100, 100))):
            self._cluster.write(leader)
        await asyncio.sleep(self._random.uniform(2.0, 3.0))
        successor = self._cluster.leader()
        if successor is not None and successor is not leader:
            for _ in range(15):  # enough for a snapshot in most seeds
                self._cluster.write(successor)
        await asyncio.sleep(0.7)
        if self._random.random() < 0.7:
            self._break_all()  # otherwise the appends that waited arrive, and no snapshot is needed
        self._network.open(directions)

    def transfer(self) -> None:
        if leader := self._cluster.leader():
            leader.transfer(self._random.choice(list(self._cluster.machines)))

    def burst(self, request: Callable[[Plain], int]) -> None:
        """Make many requests at once, at any node."""
        if machine := self.choose():
            self.count("bursts and storms among faults")
            for _ in range(self._random.choice((10, 60))):
                request(self._cluster.programs[machine.number])

    async def move(self) -> None:
        if machine := self.choose():
            self.count("moves among faults")
            await self._cluster.move(machine.number)

    def write_large_entry(self) -> None:
        self._cluster.write(size=self._random.choice((100, 150, 300, 1100)) * KIB)

    def change_members(self) -> None:
        """Propose one step, several steps through a joint configuration, or the end of that configuration."""
        leader, random = self._cluster.leader(), self._random
        if leader is None or not leader.conf_state.voters:
            return
        if leader.conf_state.voters_outgoing:
            leader.change(ConfChangeV2())
            return
        steps = dict(self._draw_step(leader.conf_state) for _ in range(random.choice((1, 1, 2, 3))))
        self.note(f"node {leader.id} proposes {steps}")
        singles = [ConfChangeSingle(kind, id) for id, kind in steps.items()]
        if len(singles) == 1 and random.random() < 0.7:
            leader.change(ConfChange(singles[0].type, singles[0].node_id))
        else:
            leader.change(ConfChangeV2(singles, random.choice(_TRANSITIONS)))

    def _draw_step(self, conf_state: ConfState) -> tuple[int, ConfChangeType]:
        random, members = self._random, members_of(conf_state)
        if len(members) < random.randint(3, 6) and len(self._cluster.machines) < MAX_NODES - 1:  # one joins last
            return self._cluster.add_machine(), random.choice((_VOTER, _LEARNER))
        if conf_state.learners and random.random() < 0.6:
            return random.choice(sorted(conf_state.learners)), _VOTER
        return random.choice(members), random.choice((_REMOVE, _LEARNER))
