"""A group of lax loops: its clients, its operator, its faults, and what must hold in spite of them."""

from collections import defaultdict
from contextlib import suppress
from random import Random

from lax_disk import CrashError
from lax_loop import APPROVED, FOUNDERS, Member, ids_of

from pyraft import ProposalDroppedError, SnapshotStatus, StepError
from raftpb import ConfChangeSingle, ConfChangeType, ConfChangeV2, MessageType

STEPS_WITH_FAULTS = 2500
STEPS_TO_RECOVER = 20_000
KINDS_OF_CHANGE = [ConfChangeType[f"ConfChange{name}Node"] for name in ("Add", "Add", "AddLearner", "Remove")]


class Group:
    def __init__(self, seed, member_class=Member, *, like_etcd=False):
        self.random, self.member_class = Random(seed), member_class
        self.is_async, self.has_databases, self.snapshot_every = seed % 2 == 1, seed % 4 > 1, 5 if seed % 3 else 50
        self.supplies_snapshot, self.has_slow_disks = seed % 5 == 0, seed % 7 == 4
        batch_size = self.random.choice((1, 1000))
        self.options = {"async_storage_writes": self.is_async, "max_committed_size_per_ready": batch_size}
        if like_etcd:  # A snapshot can then overtake the entries that are being applied.
            self.options |= {"guard_ready": False, "lazy_appends": False}
        self.is_calm, self.cut_off, self.in_flight = False, None, []
        self.states = {}  # by applied index
        self.acknowledged = defaultdict(tuple)  # by id: the highest term and index
        self.settled = defaultdict(int)  # by id: the highest index at which the member needs no removed node
        self.last_id = max(FOUNDERS)
        self.members = {id: member_class(self, id) for id in FOUNDERS}

    def run(self):
        for _ in range(STEPS_WITH_FAULTS):
            self.step()
        self.is_calm, known = True, max(self.states, default=0)
        for member in self.members.values():
            self.restart(member)
        for _ in range(STEPS_TO_RECOVER):
            self.step()
            if self.is_at_rest_beyond(known):
                return
        raise AssertionError("the group does not come to rest")

    def step(self):
        member = self.random.choice(list(self.members.values()))
        leader = member.node.basic_status().soft_state.leader
        if self.random.random() < 0.12:
            member.node.tick()
        if leader == member.id:
            self.propose(member.node)
        if self.happens(0.003):
            self.cut_off = self.random.choice((member.id, leader))
        while self.in_flight and self.random.random() < 0.7:
            self.deliver(self.in_flight.pop(self.random.randrange(len(self.in_flight))))
        try:
            for thread in self.random.choices(member.threads, k=4):
                next(thread)
            if self.happens(0.002):
                raise CrashError
        except CrashError:
            self.restart(member)
        self.stop_if_removed(member)

    def happens(self, chance):
        return not self.is_calm and self.random.random() < chance

    # -- what must hold

    def compare(self, state):
        if state.applied >= len(FOUNDERS):  # `bootstrap` puts all its changes into effect at once.
            assert self.states.setdefault(state.applied, state) == state, "the replicas differ"

    def restart(self, member):
        if self.random.random() < 0.8:
            member.log.disk.lose_power(self.random)
        member.start()
        kept = member.log.hard_state.term, member.log.last_index()
        assert kept >= self.acknowledged[member.id], "acknowledged entries are lost"

    def is_at_rest_beyond(self, index):
        newest = self.states.get(max(self.states, default=0))
        if newest is None or newest.applied <= index or newest.conf_state.voters_outgoing:
            return False
        return all(self.members[id].applied == newest.applied for id in ids_of(newest.conf_state))

    # -- the network

    def send(self, m):
        if m.type is MessageType.MsgAppResp and not m.reject:
            self.acknowledged[m.from_] = max(self.acknowledged[m.from_], (m.term, m.index))
        self.in_flight.append(m)

    def deliver(self, m):
        arrives = m.to in self.members and not self.happens(1 if self.cut_off in (m.to, m.from_) else 0.03)
        if arrives and m.type is MessageType.MsgSnap:
            arrives = self.transfer(m)
        if arrives:
            with suppress(StepError):
                self.members[m.to].node.step(m)
        if m.type is MessageType.MsgSnap and m.from_ in self.members:
            status = SnapshotStatus.SnapshotFinish if arrives else SnapshotStatus.SnapshotFailure
            self.members[m.from_].node.report_snapshot(m.to, status)

    def transfer(self, m):
        """Copy and sync the file that a snapshot names, unless its sender has deleted it."""
        files = self.members[m.from_].log.disk.files if m.from_ in self.members else {}
        if m.snapshot.data in files:
            self.members[m.to].log.disk.files[m.snapshot.data] = files[m.snapshot.data]
        return m.snapshot.data in files

    # -- the clients and the operator

    def propose(self, leader):
        with suppress(ProposalDroppedError):
            if self.happens(0.2):
                leader.propose(self.random.randbytes(4))
            if self.happens(0.01):
                leader.propose_conf_change(self.draw_change(sorted(ids_of(leader.status().config.conf_state()))))

    def draw_change(self, ids):
        """Change one or two members. A small group gets a new node to choose from."""
        if len(ids) < 4:
            self.last_id += 1
            self.members[self.last_id] = self.member_class(self, self.last_id)
            ids.append(self.last_id)
        chosen = self.random.sample(ids, self.random.randint(1, 2))
        changes = [ConfChangeSingle(self.random.choice(KINDS_OF_CHANGE), id) for id in chosen]
        return ConfChangeV2(changes, context=b"unwanted" if self.happens(0.15) else APPROVED)

    def stop_if_removed(self, member):
        """ready.md, "Remove a member": stop it as soon as the remaining voters have applied its removal."""
        synced = member.log.disk.hard_state.commit if self.is_async else member.applied
        self.settled[member.id] = max(self.settled[member.id], min(member.applied, synced))
        if not self.happens(0.1):
            return
        listed_at = [index for index, state in self.states.items() if member.id in ids_of(state.conf_state)]
        if listed_at and (removal := self.states.get(max(listed_at) + 1)):
            voters = [id for id in removal.conf_state.voters if id in self.members]
            if voters and all(self.settled[id] >= removal.applied for id in voters):
                del self.members[member.id]
