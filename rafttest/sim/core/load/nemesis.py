"""Nemesis: injects disk faults, slow or lost nodes, unusual requests and compound faults.

Each fault has its own rate, and happens at random times. Plain crashes, pauses and partitions come from `workload`. A
node is lost permanently only if the others can continue without it (`Simulation.may_lose`).
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final

from pyraft import DropReason, ProposalDroppedError, Role
from raftpb.confchange import ConfChange, ConfChangeSingle, ConfChangeV2
from raftpb.enums import ADD_LEARNER_NODE, ADD_NODE, REMOVE_NODE, TRANSITION_AUTO
from rafttest.seeds.violation import Violation
from rafttest.sim.core.checker import oracle
from rafttest.sim.core.cluster.disk import READ, SYNC, WRITE, SimDisk
from rafttest.sim.core.cluster.frame import DamagedError
from rafttest.sim.core.cluster.node import SimNode
from rafttest.sim.core.load.clients import offer
from rafttest.sim.core.load.workload import Workload
from rafttest.sim.core.options import MAX_PROPOSAL_BYTES
from rafttest.sim.core.schedule import TICK
from rafttest.sim.core.simulation import Simulation

_MAX_NEW: Final = 2
"""Largest number of nodes that join under a new id in one run."""


class Nemesis:
    """Injects the faults that a simulation's options enable."""

    def __init__(self, sim: Simulation, workload: Workload) -> None:
        self.sim = sim
        self.workload = workload
        self.random = Random()
        self.founded = len(sim.nodes)

    def begin(self) -> None:
        """Schedule every kind of fault that this seed enables."""
        for name, interval in self.sim.options.intervals.items():
            if name in NEMESIS:
                self._arrange(NEMESIS[name], interval * TICK, Random(f"{self.sim.options.seed} {name}"))
        if self.sim.absent:
            self._arrange(Nemesis._invite_absent, 60 * TICK, Random(f"{self.sim.options.seed} absent"))

    def _arrange(self, happening: Callable[[Nemesis], None], interval: int, random: Random) -> None:
        def happen() -> None:
            if not self.sim.is_calm:
                self._arrange(happening, interval, random)
                self.random = random
                happening(self)

        self.sim.schedule.after(random.randrange(1, 2 * interval), happen)

    def _pick(self) -> SimNode | None:
        awake = [node for node in self.sim.up() if not node.is_paused()]
        return self.random.choice(awake) if awake else None

    def _leader(self) -> SimNode | None:
        lives = self.sim.checker.lives
        leaders = [node for node in self.sim.up() if lives[node.id].role is Role.StateLeader]
        return max(leaders, key=lambda node: lives[node.id].term) if leaders else None

    # -- clients and operators

    def retry(self) -> None:
        """Propose an unacknowledged write again, at a random node."""
        waiting = sorted(data for node in self.sim.up() for data in node.waiting)
        node = self._pick()
        if node is None or not waiting:
            return
        data = self.random.choice(waiting)
        self.sim.note(f"retry {node.id} {data[:12]!r}")
        if offer(self.sim, node, data):
            self.sim.count("proposals made again")
        node.settle()

    def oversized(self) -> None:
        """Propose an entry one byte over the size limit, and check that the node drops it (S23)."""
        if (node := self._pick()) is None:
            return
        self.sim.note(f"oversized {node.id}")
        try:
            node.raw.propose(bytes(MAX_PROPOSAL_BYTES + 1))
        except ProposalDroppedError as error:
            if error.reason is DropReason.TOO_LARGE:
                self.sim.count("proposals dropped: TOO_LARGE")
                return
        raise Violation("S23", f"node {node.id} takes a proposal of {MAX_PROPOSAL_BYTES + 1} bytes")

    def hasty(self) -> None:
        """Simulate an impatient operator whose actions overlap.

        A node that has not applied a committed change campaigns, and the leader gets a membership change and a transfer
        at once.
        """
        sim, lives = self.sim, self.sim.checker.lives
        late = [node for node in sim.up() if any(at <= lives[node.id].commit for at in lives[node.id].conf_entries)]
        late = [node for node in late if not node.is_paused()]
        if late:
            node = self.random.choice(late)
            sim.note(f"campaign {node.id}")
            refusal = node.raw.campaign()
            sim.count(f"campaigns refused: {refusal.name}" if refusal else "campaigns")
            node.settle()
        leader = self._leader()
        if leader is not None and not leader.is_paused():
            step = self.random.choice((ADD_NODE, ADD_NODE, ADD_LEARNER_NODE))
            self.workload.change_at(leader, ConfChange(step, self.random.choice(sim.healthy())))
            self._hand_over(leader, self.random.choice(oracle.members_of(leader.conf) or [leader.id]))

    def _hand_over(self, leader: SimNode, target: int) -> None:
        sim = self.sim
        sim.note(f"transfer {leader.id} {target}")
        if leader.raw.transfer_leader(target) is None:
            sim.count("transfers")
        leader.settle()
        if sim.nodes[target].is_up and self.random.random() < 0.2:
            other = self.random.choice((leader, sim.nodes[target]))
            sim.schedule.after(self.random.randrange(TICK), lambda: other.crash() if other.is_up else None)

    def evict(self) -> None:
        """Disconnect a node, remove it from the cluster, and reconnect it while it is unaware of its removal."""
        sim, leader = self.sim, self._leader()
        others = [id for id in oracle.members_of(sim.checker.conf) if leader is not None and id != leader.id]
        if leader is None or leader.is_paused() or len(others) < 2:
            return
        id = self.random.choice(others)
        sim.count("nodes removed while cut off")
        self._part(id, self.random.randrange(2, 8) * sim.options.election_tick, lambda: None)
        self.workload.change_at(leader, ConfChange(REMOVE_NODE, id))

    def strand(self) -> None:
        """Disconnect a leader that clients still write to.

        The others elect a new leader, continue, and compact their logs before the old leader returns.
        """
        sim, leader = self.sim, self._leader()
        if leader is None or leader.is_paused() or len(sim.checker.conf.voters) < 3:
            return
        self._part(leader.id, self.random.randrange(2, 5) * sim.options.election_tick, self._forget_logs)
        for _ in range(self.random.randrange(1, 12)):
            if leader.is_up:
                self.workload.propose_to(leader)

    def lag(self) -> None:
        """Disconnect and slow down a follower, and compact the entries it lacks, so that it needs a snapshot."""
        sim, leader = self.sim, self._leader()
        others = [node for node in sim.up() if node is not leader and not node.is_paused()]
        if leader is None or leader.is_paused() or not others:
            return
        node = self.random.choice(others)
        if self.random.random() < 0.6:
            self._choke(leader, node)
            return
        self._part(node.id, self.random.randrange(2, sim.options.election_tick), self._forget_logs)
        if not sim.options.lease_reads or self.random.random() < 0.5:
            self._slow_down(node.id, self.random.randrange(2, 30), 4 * sim.options.election_tick)
        for _ in range(self.random.randrange(1, 6)):
            if leader.is_up:
                self.workload.propose_to(leader)

    def _choke(self, leader: SimNode, node: SimNode) -> None:
        """Slow down `node`, and compact the entries it lacks while the leader cannot reach it.

        The leader is told that the node is unreachable. So it sends a snapshot and later entries while `node` is still
        writing earlier ones.
        """
        sim, timeout = self.sim, self.sim.options.election_tick
        link = (leader.id, node.id)
        self._slow_down(node.id, self.random.randrange(10, 60), 6 * timeout)

        def write() -> None:
            if leader.is_up and not leader.is_paused() and not sim.is_calm:
                self.workload.propose_to(leader)

        def forget() -> None:
            if leader.is_up and not leader.is_paused() and not sim.is_calm:
                leader.keep_snapshot(0)
                leader.raw.report_unreachable(node.id)
                leader.settle()

        for at in range(0, 5 * timeout * TICK, TICK // 2):
            sim.schedule.after(at, write)
        sim.schedule.after(2 * TICK, lambda: None if sim.is_calm else sim.network.cut.add(link))
        sim.schedule.after((timeout - 1) * TICK, lambda: sim.network.cut.discard(link))
        for at in range((timeout - 1) * TICK, 5 * timeout * TICK, timeout * TICK // 2):
            sim.schedule.after(at, forget)

    def _part(self, id: int, ticks: int, meanwhile: Callable[[], None]) -> None:
        """Disconnect node `id` for `ticks` ticks. Call `meanwhile` just before it is reconnected."""
        sim = self.sim
        links = [link for other in sim.nodes if other != id for link in ((id, other), (other, id))]
        sim.note(f"part {id} {ticks}")
        sim.network.cut.update(links)
        sim.schedule.after(ticks * TICK - 1, meanwhile)
        sim.schedule.after(ticks * TICK, lambda: sim.network.cut.difference_update(links))

    def _forget_logs(self) -> None:
        if not self.sim.is_calm:
            for node in self.sim.up():
                if not node.is_paused():
                    node.keep_snapshot(0)

    def rejoin(self) -> None:
        """Permanently stop a voter, and replace it with a new node that has an unused ID."""
        sim, leader = self.sim, self._leader()
        voters = [id for id in sim.checker.conf.voters if not sim.nodes[id].is_lost and sim.may_lose(id)]
        voters = [id for id in voters if leader is not None and id != leader.id]
        if leader is None or leader.is_paused() or not voters or len(sim.nodes) >= self.founded + _MAX_NEW:
            return
        old = self.random.choice(voters)
        sim.nodes[old].lose("given up")
        node = add_node(sim, max(sim.nodes) + 1)
        steps = [ConfChangeSingle(REMOVE_NODE, old), ConfChangeSingle(ADD_NODE, node.id)]
        self.workload.change_at(leader, ConfChangeV2(steps, TRANSITION_AUTO))
        sim.count("nodes that took a place under a new id")

    def _invite_absent(self) -> None:
        """Propose a membership change that adds a node that never starts."""
        leader, random = self._leader(), self.random
        absent = [id for id in self.sim.absent if id in self.sim.candidates()]
        if leader is not None and not leader.is_paused() and absent:
            self.workload.change_at(leader, ConfChange(random.choice((ADD_NODE, ADD_LEARNER_NODE)), absent[0]))

    # -- machines

    def slow(self) -> None:
        """Temporarily slow down a random node's messages and disk writes."""
        if (node := self._pick()) is not None:
            ticks = self.random.randrange(5, 15 * self.sim.options.election_tick)
            self._slow_down(node.id, self.random.randrange(5, 101), ticks)

    def _slow_down(self, id: int, factor: int, ticks: int) -> None:
        sim, slow = self.sim, self.sim.network.slow
        sim.note(f"slow {id} {factor} {ticks}")
        sim.count("nodes slowed down")
        slow[id] = factor

        def end() -> None:
            slow.pop(id, None)

        sim.schedule.after(ticks * TICK, end)

    def _break(self, access: str) -> None:
        if (node := self._pick()) is not None:
            self.sim.note(f"break {node.id} {access}")
            node.disk.broken = access

    def sync_fails(self) -> None:
        self._break(SYNC)

    def write_fails(self) -> None:
        """Make the next write of a random node fail, as on a full disk."""
        self._break(WRITE)

    def read_fails(self) -> None:
        self._break(READ)

    def interrupt(self) -> None:
        """Crash a node that is receiving a snapshot."""
        receiving = [self.sim.nodes[id] for id in self.sim.network.streams.receivers()]
        receiving = [node for node in receiving if node.is_up and not node.is_paused()]
        if receiving:
            self.random.choice(receiving).crash()

    def rot(self) -> None:
        """Corrupt the middle of a node's log, and check that it refuses to start (D5). The node is lost permanently."""
        node = self._pick()
        if node is None or not self.sim.may_lose(node.id):
            return
        node.lose("damaged log")
        try:
            node.disk.rot(self.random)
        except DamagedError:
            self.sim.count("damaged logs refused")
            return
        raise Violation("D5", f"node {node.id} would start with a log that was damaged")


def add_node(sim: Simulation, id: int) -> SimNode:
    """Add a node. An initial member starts from the bootstrap snapshot, and any other node with an empty disk."""
    options = sim.options
    start = sim.start if id <= options.voters else None
    fail_at = options.fail_io[1] if options.fail_io[0] == id else 0
    sim.nodes[id] = node = SimNode(sim, id, SimDisk(start, id, options.flush, fail_at))
    sim.network.ids = list(sim.nodes)
    return node


NEMESIS: Final[dict[str, Callable[[Nemesis], None]]] = {
    "retry": Nemesis.retry,
    "oversized": Nemesis.oversized,
    "hasty": Nemesis.hasty,
    "evict": Nemesis.evict,
    "strand": Nemesis.strand,
    "lag": Nemesis.lag,
    "slow": Nemesis.slow,
    "interrupt": Nemesis.interrupt,
    "sync_fails": Nemesis.sync_fails,
    "write_fails": Nemesis.write_fails,
    "read_fails": Nemesis.read_fails,
    "rot": Nemesis.rot,
    "rejoin": Nemesis.rejoin,
}
