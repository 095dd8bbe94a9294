"""A group of `RawNode`s with the plainest Ready loop, which a test moves on turn by turn."""

from contextlib import suppress
from random import Random

from pyraft import Config, MemoryStorage, NullLogger, Peer, RawNode, StepError
from raftpb import ConfChange, EntryType, decode_change


class Member:
    """Its state is the list of the applied proposals."""

    def __init__(self, id, log=None, peers=(), **options):
        self.log = log or MemoryStorage()
        self.node = RawNode(Config(id=id, storage=self.log, random=Random(id), logger=NullLogger(), **options))
        self.state = self.log.snapshot().data.split()
        self.apply_change = self.node.apply_conf_change
        if peers:
            self.node.bootstrap([Peer(peer) for peer in peers])

    leads = property(lambda self: self.node.basic_status().soft_state.leader == self.node.config.id)
    is_joint = property(lambda self: bool(self.node.status().config.conf_state().voters_outgoing))

    def work(self):
        while self.node.has_ready():
            ready = self.node.ready()
            if ready.snapshot is not None:
                self.log.apply_snapshot(ready.snapshot)
                self.state = ready.snapshot.data.split()
            self.log.append(ready.entries)
            if ready.hard_state is not None:
                self.log.set_hard_state(ready.hard_state)
            yield from ready.messages
            for entry in ready.committed_entries:
                if entry.type is not EntryType.EntryNormal:
                    self.apply_change(decode_change(entry))
                elif entry.data:
                    self.state.append(entry.data)
            self.node.advance()


class Group(dict):
    """The members by id. Node 1 leads nodes 2 and 3. Those in `apart` reach only each other."""

    def __init__(self):
        super().__init__({id: Member(id, peers=(1, 2, 3)) for id in (1, 2, 3)})
        self.in_flight, self.apart = [], set()
        self.turn()
        self[1].node.campaign()
        self.wait()

    def turn(self):
        messages, self.in_flight = self.in_flight, []
        for m in messages:
            if m.to in self and (m.to in self.apart) == (m.from_ in self.apart):
                with suppress(StepError):
                    self[m.to].node.step(m)
        for member in self.values():
            member.node.tick()
            self.in_flight += member.work()

    def wait(self, turns=12):
        for _ in range(turns):
            self.turn()

    def elect_and_write(self):
        """Each leader proposes its id."""
        self.wait(50)
        for id, member in self.items():
            if member.leads:
                member.node.propose(b"%d" % id)
        self.wait()

    def change(self, kind, id):
        self[1].node.propose_conf_change(ConfChange(kind, id))
        self.wait()

    def write(self, data, at=1):
        self[at].node.propose(data)
        self.wait()
