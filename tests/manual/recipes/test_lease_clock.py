"""`Clocked` of examples/lease_clock.py, as it is, and without each of the leader's rules for leases."""

from contextlib import suppress
from inspect import getsource
from random import Random

import pytest

from examples import lease_clock
from pyraft import Config, Duties, MemoryStorage, Peer, RawNode, ReadDroppedError, ReadOnlyOption, ReadyLoop
from raftpb import ConfChange, ConfChangeType

CODE = getsource(lease_clock)
INTERVAL = 10


class Member(Duties):
    def __init__(self, id, group):
        self.id, self.group, self.value, self.answers, log = id, group, b"", [], MemoryStorage()
        raw = RawNode(Config(id=id, storage=log, read_only_option=ReadOnlyOption.ReadOnlyLeaseBased, random=Random(id)))
        if id != 4:
            raw.bootstrap([Peer(1), Peer(2), Peer(3)])
        self.node, self.loop = group.clocked(raw, INTERVAL), ReadyLoop()
        self.driven = self.loop.add(self.node, log, self)

    leads = property(lambda self: self.node.basic_status().soft_state.leader == self.id)

    def channel(self, to):
        side, other = self.group.side, self.group.members[to].driven
        return lambda messages: (to in side) != (self.id in side) or other.receive(messages)

    def apply(self, entries):
        for entry in entries:
            self.value = entry.data or self.value

    def answer_reads(self, reads):
        self.answers.append(self.value)


class Group:
    """Three voters and the learner 4, which have applied b"old"."""

    def __init__(self, code):
        exec(code, names := {})
        names["monotonic"] = lambda: self.now
        self.now, self.side, self.clocked = 0, set(), names["Clocked"]
        self.members = {id: Member(id, self) for id in (1, 2, 3, 4)}
        self.wait(40 * INTERVAL)
        (self.leader,) = (member for member in self.members.values() if member.leads)
        self.leader.node.propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddLearnerNode, 4))
        self.leader.node.propose(b"old")
        self.wait(2 * INTERVAL)

    def wait(self, time, without=()):
        for _ in range(time):
            self.now += 1
            for member in self.members.values():
                if member not in without:
                    member.loop.tick()
                    if self.side and member.leads and member is not self.leader:
                        member.node.propose(b"new")
                    member.loop.run()

    def has_new_value(self):
        return any(member.value == b"new" for member in self.members.values())


def read_on_a_learner_after_a_pause(group):
    learner = group.members[4]
    group.side.update((group.leader.id, 4))
    group.wait(40 * INTERVAL, without=(group.leader, learner))
    assert group.has_new_value()
    learner.node.read_index(b"read")
    for member in (learner, group.leader, learner):
        member.loop.run()
    return learner.answers


def read_on_a_busy_leader(group):
    group.side.add(group.leader.id)
    for turn in range(20):
        group.wait(2 * INTERVAL - 1, without=(group.leader,))
        group.leader.loop.tick()
        if group.has_new_value():
            with suppress(ReadDroppedError):
                group.leader.node.read_index(b"%d" % turn)
        group.leader.loop.run()
    assert group.has_new_value()
    return group.leader.answers


MISTAKES = {
    read_on_a_learner_after_a_pause: ("self.tick()\n        self.inner.step", "self.inner.step"),
    read_on_a_busy_leader: ("self.due += count * self.interval", "self.due = now + self.interval"),
}


@pytest.mark.parametrize("read", MISTAKES)
def test_deposed_leader_answers_no_read(read):
    assert read(Group(CODE)) == []


@pytest.mark.parametrize("read", MISTAKES)
def test_read_is_stale_without_its_rule(read):
    assert b"old" in read(Group(CODE.replace(*MISTAKES[read])))
