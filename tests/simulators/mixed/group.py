"""A simulated group of pyraft and etcd/raft nodes, with its network and its random events.

There is no clock. Events are chosen at random, one after another, so ticks, deliveries and storage work occur in any
order and at any rate. Messages travel as bytes, and may be lost, delayed, duplicated or reordered.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from random import Random
from typing import Final

from raftpb.codec import decode_message, encode_conf_change, encode_conf_change_v2
from raftpb.confchange import ConfChange, ConfChangeSingle, ConfChangeV2
from raftpb.enums import ADD_LEARNER_NODE, ADD_NODE, MSG_SNAP, REMOVE_NODE, TRANSITION_AUTO, ConfChangeTransition
from raftpb.message import Snapshot, SnapshotMetadata
from rafttest.sim.core.checker import oracle
from tests.simulators.mixed.coverage import crossing
from tests.simulators.mixed.go_process import GoProcessError
from tests.simulators.mixed.invariants import Checker, GroupHistory, ViolationError
from tests.simulators.mixed.peer import LEADER, Answer, MixedNode, MixedSettings
from tests.simulators.mixed.python_node import PythonNode

FEWEST_VOTERS: Final = 3
"""Minimum number of voters, because a sole etcd/raft voter answers reads at once, even right after a restart."""
_MAX_IN_FLIGHT: Final = 300
_MAX_PIECES: Final = 2000
"""Maximum number of passes in one call of `tick_all`. A pass runs one step on each busy node, and delivers one
message.
"""
_KEPT_EVENTS: Final = 40


class Group:
    """The nodes of one run, by id, some of which are not members at first. `start` is the initial members' snapshot."""

    def __init__(
        self, random: Random, peers: dict[int, MixedNode], start: Snapshot, settings: dict[int, MixedSettings]
    ) -> None:
        self.random = random
        self.peers = peers
        self.settings = settings
        self.start = start
        self.checker = Checker(start)
        self.shown: dict[int, Answer] = {}
        self.wire: list[tuple[int, int, bytes]] = []
        self.cut: set[tuple[int, int]] = set()
        self.loss = 0.0
        self.repeat = 0.0
        self.is_fifo = False
        self.has_leases = False
        """True if the pyraft nodes serve lease reads.

        In that case all nodes tick together and messages take no time. etcd/raft nodes are never restarted or told to
        campaign, because they would forget their lease promises.
        """
        self.answered: set[int] = set()
        """Nodes that have answered a read since faults ended."""
        self.stopped: set[int] = set()
        """Stopped nodes. All messages from and to them are lost."""
        self.events = 0
        self.counts: dict[str, int] = {}
        self.owed: set[int] = set()
        """Nodes that must take a new snapshot, because they sent one that predates the receiver's joining."""
        self.recent: list[str] = []
        self._hash = hashlib.blake2b(digest_size=16)
        self._proposed = 0
        self._read = 0

    def found(self) -> None:
        """Start all nodes. Raises ViolationError."""
        for id in self.peers:
            self._start(id)

    def _start(self, id: int) -> None:
        peer, snapshot = self.peers[id], self.start if id in self.start.metadata.conf_state.voters else None
        self.checker.join(id, snapshot, isinstance(peer, PythonNode))
        self._take(id, "start", lambda: peer.start(id, self.settings[id], snapshot))

    # -- bookkeeping

    def count(self, what: str, many: int = 1) -> None:
        """Count a coverage point."""
        if many:
            self.counts[what] = self.counts.get(what, 0) + many

    def trace_hash(self) -> str:
        """Return a hash of all events so far and their results."""
        return self._hash.hexdigest()

    def _take(self, id: int, event: str, call: Callable[[], Answer], is_delivery: bool = False) -> None:
        """Run one event on node `id`, check its answer, and queue its messages. Raises ViolationError."""
        self.events += 1
        try:
            answer = call()
        except GoProcessError:
            raise
        except Exception as error:  # Treat a pyraft exception like an etcd/raft panic.
            answer = Answer(panic=f"{type(error).__name__}: {error}")
        line = (
            f"{event} {id}: {answer.panic or answer.error or 'ok'} role={answer.role} term={answer.term} "
            f"commit={answer.commit} applied={answer.applied} last={answer.last} sends={len(answer.messages)}"
        )
        self._hash.update(line.encode() + b"".join(answer.messages))
        self.recent.append(line)
        del self.recent[:-_KEPT_EVENTS]
        before = self.shown.get(id)
        self.shown[id] = answer
        self.checker.check(id, answer, is_delivery)
        peer = self.peers[id]
        if isinstance(peer, PythonNode) and peer.suspects():
            raise ViolationError("health", f"node {id} suspects: {peer.suspects()}")
        self._count_answer(peer.library, answer, before)
        if answer.reads:
            self.answered.add(id)
        for data in answer.messages:
            m = decode_message(data)
            if m.to in self.peers:
                self.wire.append((id, m.to, data))
            if m.snapshot is not None and m.to not in oracle.members_of(m.snapshot.metadata.conf_state):
                self.owed.add(id)  # The receiver will ignore this snapshot, so a newer one is needed.
        while len(self.wire) > _MAX_IN_FLIGHT:
            self._lose(self.random.randrange(len(self.wire)))

    def _count_answer(self, library: str, answer: Answer, before: Answer | None) -> None:
        if answer.error:
            self.count("refused: " + answer.error.partition(": Msg")[0])
        if answer.role == LEADER and (before is None or before.role != LEADER or before.term != answer.term):
            self.count(f"elections won by {library}")
            self.count("elections in a joint configuration", int(bool(self.checker.conf.voters_outgoing)))
        self.count(f"snapshots installed by {library}", int(answer.snapshot is not None))
        self.count(f"membership changes applied by {library}", len(answer.confs))
        self.count("joint configurations", sum(bool(conf.voters_outgoing) for conf in answer.confs))
        self.count("configurations with learners", sum(bool(conf.learners) for conf in answer.confs))
        self.count(f"reads answered by {library}", len(answer.reads))
        if self.has_leases:
            self.count(f"reads answered by {library} beside leases", len(answer.reads))

    # -- the network

    def deliver(self) -> None:
        """Deliver a message, or lose it."""
        if not self.wire:
            return
        at = 0 if self.is_fifo else self.random.randrange(len(self.wire))
        from_, to, data = self.wire[at]
        if (from_, to) in self.cut or self.stopped & {from_, to} or self.random.random() < self.loss:
            self._lose(at)
            return
        if self.random.random() >= self.repeat:
            del self.wire[at]
        else:
            self.count("messages repeated")
        self.arrive(from_, to, data)

    def arrive(self, from_: int, to: int, data: bytes) -> None:
        """Deliver an encoded message to node `to`."""
        m, peer = decode_message(data), self.peers[to]
        if m.type is MSG_SNAP:
            self.finish_work(to)
        if self.peers[from_].library != peer.library:
            self.count(crossing(m.type, peer.library))
        self._take(to, f"deliver {m.type} {from_}->{to} term {m.term}", lambda: peer.step(data), is_delivery=True)
        if m.type is MSG_SNAP:
            self._take(from_, "snapshot sent", lambda: self.peers[from_].report_snapshot(to, False))

    def _lose(self, at: int) -> None:
        from_, to, data = self.wire.pop(at)
        self.count("messages lost")
        if decode_message(data).type is MSG_SNAP:
            self._take(from_, "snapshot lost", lambda: self.peers[from_].report_snapshot(to, True))
        elif self.random.random() < 0.1:
            self._take(from_, "unreachable", lambda: self.peers[from_].report_unreachable(to))

    def finish_work(self, id: int) -> None:
        """Finish a node's pending append and apply work before it receives or takes a snapshot.

        A received snapshot must not overtake an apply.
        """
        while self.shown[id].append_work or self.shown[id].apply_work:
            self.work_once(id)

    # -- random events

    def happen(self) -> None:
        """Run one randomly chosen event."""
        self._take_pending_snapshots()
        kinds, weights = zip(*(_WITH_LEASES if self.has_leases else _EVENTS), strict=True)
        kind: Callable[[Group], None] = self.random.choices(kinds, weights)[0]
        kind(self)

    def _take_pending_snapshots(self) -> None:
        for id in sorted(self.owed):
            self.make_snapshot(id)
        self.owed.clear()

    def anybody(self) -> int:
        return self.random.choice(list(self.peers))

    def one_to_upset(self) -> int:
        """Return a random node that is allowed to restart or campaign, or 0 if there is none."""
        able = [id for id, peer in self.peers.items() if not self.has_leases or isinstance(peer, PythonNode)]
        return self.random.choice(able) if able else 0

    def leader(self) -> int:
        """Return the leader with the highest term, or a random node if there is no leader."""
        return self.latest_leader() or self.anybody()

    def latest_leader(self) -> int:
        """Return the leader with the highest term among the running nodes, or 0 if there is none."""
        leading = [(one.term, id) for id, one in self.shown.items() if one.role == LEADER and id not in self.stopped]
        return max(leading)[1] if leading else 0

    def tick(self) -> None:
        """Tick a random node."""
        id = self.anybody()
        self._take(id, "tick", self.peers[id].tick)

    def work(self) -> None:
        """Run one step of pending work on a random busy node."""
        busy = self._busy()
        if busy:
            self.work_once(self.random.choice(busy))

    def _busy(self) -> list[int]:
        return [id for id, one in self.shown.items() if one.has_ready or one.append_work or one.apply_work]

    def work_once(self, id: int) -> None:
        """Run one step of node `id`'s pending work: a Ready, an append or an apply."""
        answer, peer = self.shown[id], self.peers[id]
        choices: list[tuple[str, Callable[[], Answer]]] = []
        if answer.has_ready:
            choices.append(("ready", peer.work))
        if answer.append_work:
            choices.append(("append", peer.append))
        if answer.apply_work:
            choices.append(("apply", peer.apply))
        if choices:
            name, event = self.random.choice(choices)
            self._take(id, name, event)

    def propose(self) -> None:
        id = self.leader() if self.random.random() < 0.7 else self.anybody()
        self._proposed += 1
        size = self.random.choice((0, 1, 30, 100, 2000))
        self.write(id, b"%d " % self._proposed + bytes(self.random.randrange(1 + size)))

    def write(self, id: int, data: bytes) -> None:
        self._take(id, "propose", lambda: self.peers[id].propose(data))

    def read(self) -> None:
        """Send a ReadIndex request to the leader or to a random node."""
        self.read_at(self.leader() if self.random.random() < 0.5 else self.anybody())

    def read_at(self, id: int) -> None:
        """Send a ReadIndex request to node `id`, with a unique context of a random valid length."""
        self._read += 1
        number = self._read.to_bytes(1 + self._read.bit_length() // 8)
        length = self.random.choice((1, 2, 7, 8, 9, 16, 64, 255, 256))
        context = number + bytes(max(0, length - len(number)))
        self.checker.asks(id, context)
        self._take(id, "read", lambda: self.peers[id].read(context))

    def change(self) -> None:
        """Propose a membership change that leaves enough voters."""
        conf = self.checker.conf
        transition = self.random.choice(list(ConfChangeTransition))
        if conf.voters_outgoing:
            asked = ConfChangeV2()
        else:
            many = self.random.choice((1, 1, 2))
            kinds = (ADD_NODE, ADD_NODE, REMOVE_NODE, ADD_LEARNER_NODE)
            ids = self.random.sample(list(self.peers), many)
            asked = ConfChangeV2([ConfChangeSingle(self.random.choice(kinds), id) for id in ids], transition)
            following = oracle.change(conf, asked)
            if following is None or len(following.voters) < FEWEST_VOTERS:
                return
        id = self.leader()
        if len(asked.changes) == 1 and transition is TRANSITION_AUTO and self.random.random() < 0.7:
            self.count("membership changes proposed: simple, as V1")
            (only,) = asked.changes
            first = encode_conf_change(ConfChange(type=only.type, node_id=only.node_id))
            self._take(id, "change", lambda: self.peers[id].change_v1(first))
            return
        self.count("membership changes proposed: as V2")
        self._take(id, "change", lambda: self.peers[id].change(encode_conf_change_v2(asked)))

    def transfer(self) -> None:
        id, to = self.leader(), self.random.choice(self.checker.conf.voters)
        self.count("transfers asked for")
        self._take(id, f"transfer to {to}", lambda: self.peers[id].transfer(to))

    def campaign(self) -> None:
        if id := self.one_to_upset():
            self._take(id, "campaign", self.peers[id].campaign)

    def forget_leader(self) -> None:
        """Make a random node forget its leader, as if the leader had died."""
        id = self.anybody()
        self._take(id, "forget leader", self.peers[id].forget_leader)

    def crash(self) -> None:
        """Crash and restart a node, perhaps after it wrote a Ready and sent a part of its messages."""
        if not (id := self.one_to_upset()):
            return
        if self.shown[id].has_ready and self.random.random() < 0.5:
            self._take(id, "ready, and crash", lambda: self._interrupted(id))
            self.count("crashes in a Ready")
        self.checker.crashed(id)
        self.count("crashes")
        self._take(id, "restart", self.peers[id].restart)

    def _interrupted(self, id: int) -> Answer:
        answer = self.peers[id].work()
        del answer.messages[self.random.randrange(1 + len(answer.messages)) :]
        return answer

    def compact(self) -> None:
        """Make a random node take a snapshot and compact its log."""
        self.make_snapshot(self.anybody())

    def make_snapshot(self, id: int) -> None:
        """Make node `id` take a snapshot at its applied index, unless it already has one there.

        Also take none if that entry or its commit index is not stored yet, or if pending work moves the applied index.
        """
        record = self.checker.records[id]
        applied = min(self.shown[id].applied, record.applied)
        if record.applied != applied or applied <= record.base.metadata.index or record.state.commit < applied:
            return
        if applied not in record.terms:
            return
        self.finish_work(id)
        if record.applied != applied or applied not in record.terms:
            return
        self._compact(id, record)

    def _compact(self, id: int, record: GroupHistory) -> None:
        metadata = SnapshotMetadata(record.conf, record.applied, record.terms[record.applied])
        record.base = Snapshot(record.digest, metadata)
        record.terms = {index: term for index, term in record.terms.items() if index > metadata.index}
        self.count("snapshots made")
        self._take(id, "compact", lambda: self.peers[id].compact(metadata.index, record.conf, record.digest))

    def partition(self) -> None:
        """Cut the network between two parts of the group, in one direction or both."""
        part = set(self.random.sample(list(self.peers), self.random.randrange(1, len(self.peers))))
        both = self.random.random() < 0.7
        self.cut = {
            (a, b) for a in self.peers for b in self.peers if (a in part) != (b in part) and (both or a in part)
        }
        self.count("partitions")

    def heal(self) -> None:
        self.cut = set()

    # -- rounds

    def calm_down(self) -> None:
        """End all faults, so that every message arrives, in the order sent."""
        self.heal()
        self.loss = self.repeat = 0.0
        self.is_fifo = True
        self.answered.clear()

    def stop_strangers(self) -> None:
        """Stop the nodes that are not members."""
        self.stopped = {*self.peers} - {*oracle.members_of(self.checker.conf)}

    def tick_all(self) -> None:
        """Tick all running nodes, then process work and messages until none remain or `_MAX_PIECES` passes have
        run.
        """
        for id, peer in self.peers.items():
            if id not in self.stopped:
                self._take(id, "tick", peer.tick)
        for _ in range(_MAX_PIECES):
            busy = self._busy()
            for id in busy:
                self.work_once(id)
            self._take_pending_snapshots()
            if self.wire:
                self.deliver()
            elif not busy:
                return


_EVENTS: Final[tuple[tuple[Callable[[Group], None], float], ...]] = (
    (Group.deliver, 100),
    (Group.work, 60),
    (Group.tick, 30),
    (Group.propose, 6),
    (Group.read, 4),
    (Group.change, 1.2),
    (Group.transfer, 0.6),
    (Group.campaign, 0.4),
    (Group.forget_leader, 0.3),
    (Group.crash, 1.0),
    (Group.compact, 1.5),
    (Group.partition, 0.5),
    (Group.heal, 1.0),
)
_WITH_LEASES: Final[tuple[tuple[Callable[[Group], None], float], ...]] = (
    (Group.deliver, 60),
    (Group.work, 60),
    (Group.tick_all, 20),
    (Group.propose, 10),
    (Group.read, 20),
    (Group.change, 1.5),
    (Group.transfer, 2),
    (Group.campaign, 1),
    (Group.crash, 1.5),
    (Group.compact, 1),
    (Group.partition, 4),
    (Group.heal, 2),
)
"""The events and their weights for runs with lease reads."""
