"""Rules that the manual gives a loop in prose. Each is run through its fault, with and without being followed."""

import json
from random import Random

import pytest

from pyraft import Config, Duties, MemoryStorage, NullLogger, Peer, RawNode, ReadyLoop
from raftpb import ConfChange, ConfChangeType, MessageType, decode_change


class Member(Duties):
    """Counts requests, each once by its id. A proposal is only an id, and so is the context of a membership change."""

    def __init__(self, id, group):
        self.id, self.group, self.count, self.ids, log = id, group, 0, [], MemoryStorage()
        self.node = RawNode(Config(id=id, storage=log, random=Random(id), logger=NullLogger()))
        if id != 4:
            self.node.bootstrap([Peer(1), Peer(2), Peer(3)])
        self.driven = group.loop.add(self.node, log, self)

    def channel(self, to):
        return self.group.in_flight.extend

    def is_new(self, id):
        if id.decode() in self.ids:
            return False
        self.ids.append(id.decode())
        return True

    def apply(self, entries):
        self.count += sum(self.is_new(entry.data) for entry in entries if entry.data)

    def allows_change(self, entry):
        id = decode_change(entry).context
        return not id or self.is_new(id)

    def restore(self, snapshot):
        self.count, self.ids = json.loads(snapshot.data)


class Group:
    """Node 1 leads nodes 2 and 3. Node 4 is not a member yet."""

    def __init__(self):
        self.loop, self.in_flight = ReadyLoop(), []
        self.members = {id: Member(id, self) for id in (1, 2, 3, 4)}
        self.leader = self.members[1]
        self.loop.run()
        self.leader.node.campaign()
        self.wait()

    def turn(self):
        """Each member handles the messages of the last turn, then its Readys, and then gets a tick."""
        messages, self.in_flight[:] = list(self.in_flight), []
        for m in messages:
            self.members[m.to].driven.receive([m])
        self.loop.run()
        self.loop.tick()

    def wait(self):
        for _ in range(15):
            self.turn()


@pytest.mark.parametrize(("ticks", "stays"), [(1, True), (30, False)])
def test_leader_outlasts_a_slow_apply_only_if_the_missed_ticks_count_as_one(ticks, stays):
    """ready.md, "Tick the node". Two calls of `apply` in a row block each member's loop for 30 intervals each."""
    group = Group()
    for _ in range(2):
        group.loop.tick(ticks)
        group.loop.run()
    group.turn()
    assert (group.leader.node.basic_status().soft_state.leader == 1) is stays


@pytest.mark.parametrize(("has_ids", "counts"), [(True, [1, 1, 1, 1]), (False, [1, 1, 1, 2])])
def test_retry_counts_once_on_a_restored_member_only_if_the_snapshot_has_the_request_ids(has_ids, counts):
    """ready.md, where it says that retries reuse an id."""
    group = Group()
    leader = group.leader
    leader.node.propose(b"request")
    group.wait()
    snapshot = json.dumps([leader.count, leader.ids if has_ids else []]).encode()
    leader.driven.make_snapshot(snapshot)
    leader.node.propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddLearnerNode, 4))
    group.wait()
    leader.driven.make_snapshot(snapshot)
    group.wait()
    leader.node.propose(b"request")
    group.wait()
    assert [member.count for member in group.members.values()] == counts


@pytest.mark.parametrize(("id", "voters"), [(b"request", (1, 2, 3, 4)), (b"", (1, 2, 3))])
def test_duplicate_of_a_forwarded_membership_change_undoes_a_later_one_unless_it_has_an_id(id, voters):
    """transport.md, rule 6."""
    group = Group()
    group.members[2].node.propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddLearnerNode, 4, context=id))
    group.loop.run()
    (forwarded,) = (m for m in group.in_flight if m.type is MessageType.MsgProp)
    group.wait()
    group.leader.node.propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddNode, 4))
    group.wait()
    group.in_flight.append(forwarded)
    group.wait()
    assert group.leader.driven.conf_state.voters == voters
