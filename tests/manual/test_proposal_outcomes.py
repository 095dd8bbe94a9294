"""`Outcomes` of examples/outcomes.py."""

import pytest

from examples.outcomes import Outcomes
from pyraft import Config, Duties, MemoryStorage, Peer, RawNode, ReadyLoop


class Member(Duties):
    def __init__(self, id, loop, members):
        log = MemoryStorage()
        self.node = RawNode(Config(id=id, storage=log, disable_proposal_forwarding=True))
        self.node.bootstrap([Peer(1), Peer(2), Peer(3)])
        self.members, self.is_deaf, self.is_mute, self.state = members, False, False, []
        self.outcomes, self.driven = Outcomes(self.node), loop.add(self.node, log, self)

    def channel(self, to):
        other = self.members[to]
        return lambda messages: self.is_mute or other.is_deaf or other.driven.receive(messages)

    def apply(self, entries):
        for entry in entries:
            self.state += [entry.data] if entry.data else []
            self.outcomes.after_apply(entry)

    def restore(self, snapshot):
        self.outcomes.after_restore()


@pytest.mark.parametrize("compacts", [False, True])
def test_deposed_leader_learns_which_of_its_proposals_were_committed(compacts):
    loop, members, replies = ReadyLoop(), {}, []
    members.update({id: Member(id, loop, members) for id in (1, 2, 3)})
    old, new = members[1], members[2]
    loop.run()
    old.node.campaign()
    loop.run()
    old.is_deaf = True
    for data in (b"sent", b"unsent", b"unsent too"):
        old.outcomes.propose(data, replies.append)
        loop.run()
        old.is_mute = True
    members[3].node.forget_leader()
    new.node.campaign()
    loop.run()
    assert (new.state, replies) == ([b"sent"], [])
    if compacts:
        new.driven.make_snapshot(b"")
    old.is_deaf = old.is_mute = False
    new.node.tick()
    loop.run()
    assert replies == (["unknown"] * 3 if compacts else ["committed", "lost", "lost"])
