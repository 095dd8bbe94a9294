"""Workload: client and operator requests, crashes, pauses and partitions, each at random intervals."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from pyraft import MisuseError, ProposalDroppedError, Role, SnapshotStatus
from raftpb.confchange import AnyConfChange, ConfChange, ConfChangeSingle, ConfChangeV2
from raftpb.enums import (
    ADD_LEARNER_NODE,
    ADD_NODE,
    REMOVE_NODE,
    TRANSITION_AUTO,
    TRANSITION_JOINT_EXPLICIT,
    TRANSITION_JOINT_IMPLICIT,
)
from rafttest.sim.core.cluster.node import SimNode
from rafttest.sim.core.load.clients import ask, offer
from rafttest.sim.core.options import MAX_PROPOSAL_BYTES
from rafttest.sim.core.schedule import TICK
from rafttest.sim.core.simulation import Simulation

_STEPS: Final = (ADD_NODE, ADD_NODE, ADD_LEARNER_NODE, REMOVE_NODE)
_TRANSITIONS: Final = (TRANSITION_AUTO, TRANSITION_JOINT_IMPLICIT, TRANSITION_JOINT_EXPLICIT)


class Workload:
    """Generates the requests and common faults that a simulation's options enable."""

    def __init__(self, sim: Simulation) -> None:
        self.sim = sim
        self.sent = 0

    def begin(self) -> None:
        """Schedule every kind of workload event that this seed enables."""
        for name in self.sim.options.intervals:
            if name in _HAPPENINGS:
                self._arrange(name)

    def _arrange(self, name: str) -> None:
        interval = self.sim.options.intervals[name] * TICK

        def happen() -> None:
            if not self.sim.is_calm:
                self._arrange(name)
                _HAPPENINGS[name](self)

        self.sim.schedule.after(self.sim.random.randrange(1, 2 * interval), happen)

    def _pick(self) -> SimNode | None:
        """Choose a random running, unpaused node, with a bias towards leaders. Return None if there is none."""
        random, awake = self.sim.random, [node for node in self.sim.up() if not node.is_paused()]
        leaders = [node for node in awake if self.sim.checker.lives[node.id].role is Role.StateLeader]
        if leaders and random.random() < 0.6:
            return random.choice(leaders)
        return random.choice(awake) if awake else None

    # -- clients

    def propose(self) -> None:
        """Propose one write, or a burst of several, at random nodes."""
        for _ in range(self.sim.random.choice((1, 1, 3, 8))):
            if (node := self._pick()) is not None:
                self.propose_to(node)

    def propose_to(self, node: SimNode) -> bytes | None:
        """Propose a write with unique data at `node`. Return the data, or None if the proposal was dropped."""
        sim = self.sim
        self.sent += 1
        data = (b"%d " % self.sent).ljust(sim.random.choice((1, 10, 40, MAX_PROPOSAL_BYTES)), b".")
        sim.note(f"propose {node.id} {self.sent}")
        if not offer(sim, node, data):
            return None
        node.settle()
        return data

    def client(self) -> None:
        """Have a key-value client start a read or a write."""
        if (node := self._pick()) is not None:
            self.sim.clients.act(node)

    def read(self) -> None:
        """Request a read index at a random node."""
        if (node := self._pick()) is not None:
            self.read_from(node)

    def read_from(self, node: SimNode) -> bytes | None:
        """Request a read index with a unique context at `node`. Return the context, or None if it was dropped."""
        sim = self.sim
        self.sent += 1
        context = b"read %d" % self.sent
        sim.note(f"read {node.id} {self.sent}")
        if not ask(sim, node, context):
            return None
        node.settle()
        return context

    # -- operators

    def change(self) -> None:
        """Propose a random membership change, or propose leaving a joint configuration."""
        if (node := self._pick()) is not None:
            joint = bool(node.conf.voters_outgoing)
            leave = self.sim.random.random() < (0.7 if joint else 0.03)
            self.change_at(node, None if leave else self._any_change())

    def change_at(self, node: SimNode, asked: AnyConfChange | None) -> None:
        self.sim.note(f"change {node.id} {asked!r}")
        try:
            node.raw.propose_conf_change(asked)
        except ProposalDroppedError:
            self.sim.count("membership changes dropped")
            return
        self.sim.count("membership changes proposed")
        node.settle()

    def _any_change(self) -> AnyConfChange:
        random, ids = self.sim.random, self.sim.candidates()
        if random.random() < 0.4:
            return ConfChange(random.choice(_STEPS), random.choice(ids))
        chosen = random.sample(ids, min(len(ids), random.choice((1, 1, 2, 2, 3))))
        return ConfChangeV2([ConfChangeSingle(random.choice(_STEPS), id) for id in chosen], random.choice(_TRANSITIONS))

    def compact(self) -> None:
        """Let a node make a snapshot and compact its log."""
        if (node := self._pick()) is not None:
            node.keep_snapshot(self.sim.random.choice((0, 0, 2, 10)))

    def transfer(self) -> None:
        """Ask a random node to transfer leadership to a random target."""
        if (node := self._pick()) is not None:
            target = self.sim.random.choice(list(self.sim.nodes))
            self.sim.note(f"transfer {node.id} {target}")
            refusal = node.raw.transfer_leader(target)
            self.sim.count(f"transfers refused: {refusal.name}" if refusal else "transfers")
            node.settle()

    def campaign(self) -> None:
        if (node := self._pick()) is not None:
            self.sim.note(f"campaign {node.id}")
            refusal = node.raw.campaign()
            self.sim.count(f"campaigns refused: {refusal.name}" if refusal else "campaigns")
            node.settle()

    def forget(self) -> None:
        """Call `end_lease` and `forget_leader` on a random node."""
        if (node := self._pick()) is not None:
            self.sim.note(f"forget {node.id}")
            node.raw.end_lease()
            try:
                node.raw.forget_leader()
            except MisuseError:
                return
            self.sim.count("leaders forgotten")
            node.settle()

    def report(self) -> None:
        """Give a random node a spurious report of an unreachable peer or a failed snapshot."""
        if (node := self._pick()) is not None:
            random = self.sim.random
            other = random.choice(list(self.sim.nodes))
            self.sim.note(f"report {node.id} {other}")
            if random.random() < 0.5:
                node.raw.report_unreachable(other)
            else:
                node.raw.report_snapshot(other, SnapshotStatus.SnapshotFailure)
            node.settle()

    # -- faults

    def crash(self) -> None:
        """Crash a random node, and redeliver a few old messages from or to it, which may arrive after its restart."""
        if (node := self._pick()) is not None:
            node.crash()
            for _ in range(self.sim.random.randrange(3)):
                self.sim.network.repeat_one_of_old(node.id)

    def power(self) -> None:
        """Crash all nodes in the same moment."""
        for node in self.sim.up():
            node.crash()
        self.sim.count("power cuts")

    def pause(self) -> None:
        """Suspend a random node for a while. Unless `stalls` is set, the node does not notice the pause."""
        if (node := self._pick()) is not None:
            sim = self.sim
            ticks = sim.random.randrange(1, 4 * sim.options.election_tick)
            if sim.options.stalls:  # the others must have time to elect a leader, and to commit
                if any(other.is_paused() for other in sim.up()):
                    return
                ticks += 3 * sim.options.election_tick
            sim.note(f"pause {node.id} {ticks}")
            node.paused_until = sim.schedule.now + ticks * TICK
            sim.count("pauses")
            if sim.options.stalls:
                self._stall(node, ticks)

    def _stall(self, node: SimNode, ticks: int) -> None:
        """End the lease of a pausing node.

        If the node leads, messages in flight still reach it, but its incoming links are then cut until after the pause.
        So it learns of a new leader late.
        """
        sim = self.sim
        node.raw.end_lease()  # The node is idle during the pause, so this acts as its first call afterwards.
        links = [(id, node.id) for id in sim.nodes if id != node.id]
        if sim.checker.lives[node.id].role is Role.StateLeader:
            sim.count("leases ended by a pause")
            sim.schedule.after(2 * sim.options.delay, lambda: None if sim.is_calm else sim.network.cut.update(links))
            sim.schedule.after((ticks + 7) * TICK, lambda: sim.network.cut.difference_update(links))

    def partition(self) -> None:
        """Cut the network between two groups of nodes."""
        self._cut(both_ways=True)

    def partition_one_way(self) -> None:
        """Drop messages from one group of nodes to another, in one direction only."""
        self._cut(both_ways=False)

    def _cut(self, both_ways: bool) -> None:
        sim, random = self.sim, self.sim.random
        ids = random.sample(list(sim.nodes), len(sim.nodes))
        size = random.choice((1, len(ids) // 2))
        links = [(a, b) for a in ids[:size] for b in ids[size:]]
        if random.random() < 0.2:
            links = links[:1]
        if both_ways:
            links += [(b, a) for a, b in links]
        ticks = random.randrange(5, 12 * sim.options.election_tick)
        sim.note(f"cut {links} {ticks}")
        sim.count("partitions" if both_ways else "partitions one way")
        sim.network.cut.update(links)
        sim.schedule.after(ticks * TICK, lambda: sim.network.cut.difference_update(links))

    def clog(self) -> None:
        """Congest some links: each holds its messages, and releases them after its own random delay."""
        sim, random = self.sim, self.sim.random
        ids = list(sim.nodes)
        for _ in range(random.choice((1, 1, len(ids)))):
            link = (random.choice(ids), random.choice(ids))
            sim.note(f"clog {link}")
            sim.network.clogged.setdefault(link, [])
            moments = random.randrange(1, 4 * sim.options.election_tick * TICK)
            sim.schedule.after(moments, lambda link=link: sim.network.release([link]))  # type: ignore[misc]
        sim.count("clogs")

    def repeat(self) -> None:
        """Deliver an old message again."""
        id = self.sim.random.choice(list(self.sim.nodes))
        self.sim.count("old messages repeated", int(self.sim.network.repeat_one_of_old(id)))


_HAPPENINGS: Final[dict[str, Callable[[Workload], None]]] = {
    "propose": Workload.propose,
    "client": Workload.client,
    "read": Workload.read,
    "change": Workload.change,
    "compact": Workload.compact,
    "transfer": Workload.transfer,
    "campaign": Workload.campaign,
    "forget": Workload.forget,
    "crash": Workload.crash,
    "power": Workload.power,
    "pause": Workload.pause,
    "partition": Workload.partition,
    "partition_one_way": Workload.partition_one_way,
    "clog": Workload.clog,
    "repeat": Workload.repeat,
    "report": Workload.report,
}
