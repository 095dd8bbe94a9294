"""`Clocked` of examples/lease_clock.py with a `Transport` and each driver. Time is virtual."""

import asyncio
from random import Random

import pytest
import test_links
from test_links import address, virtual
from waiting import until

from examples import lease_clock
from pyraft import Config, Duties, MemoryStorage, RawNode, ReadOnlyOption, ReadyLoop, aio
from pyraft.io import Transport
from raftpb import ConfState, HardState, Snapshot, SnapshotMetadata
from rafttest.virtual.machine import VirtualMachine
from rafttest.virtual.network import directions_between

network = test_links.network

PEERS = {id: address(id) for id in (1, 2, 3, 4)}
LEARNER = 4
TURN_SECONDS = 0.03


@pytest.fixture(autouse=True)
def virtual_clock(network, monkeypatch):
    monkeypatch.setattr(lease_clock, "monotonic", network.loop.time)


class Member(Duties):
    """Without `is_wrapped`, the driver has the bare node, and only the loop catches up, at the start of each turn."""

    def __init__(self, network, id, drive, is_wrapped):
        self.id, self.value, self.answers, self.log = id, b"", [], MemoryStorage()
        self.log.apply_snapshot(Snapshot(metadata=SnapshotMetadata(ConfState((1, 2, 3), (LEARNER,)), 1, 1)))
        self.log.set_hard_state(HardState(1, 0, 1))
        leases = ReadOnlyOption.ReadOnlyLeaseBased
        self.raw = RawNode(Config(id=id, storage=self.log, read_only_option=leases, random=Random(id)))
        self.clock = lease_clock.Clocked(self.raw)
        self.node = self.clock if is_wrapped else self.raw
        self.turn_lock = asyncio.Lock()
        machine = VirtualMachine(network, id)
        machine.start()
        machine.run(drive(self))

    leads = property(lambda self: self.raw.basic_status().soft_state.leader == self.id)

    async def turns(self, node):
        self.net = Transport(node, group="g", peers=PEERS)
        await self.net.start()
        while True:
            async with self.turn_lock:
                self.clock.tick()
                yield
            await asyncio.sleep(TURN_SECONDS)

    def handle(self, ready):
        self.log.append(ready.entries)
        if ready.hard_state is not None:
            self.log.set_hard_state(ready.hard_state)
        self.net.send(ready.messages)
        self.apply(ready.committed_entries)
        self.answer_reads(ready.read_states)

    def channel(self, to):
        return self.net.send

    def apply(self, entries):
        for entry in entries:
            self.value = entry.data or self.value

    def answer_reads(self, reads):
        self.answers += [self.value for _ in reads]


async def by_hand(member):
    async for _ in member.turns(member.node):
        while member.node.has_ready():
            member.handle(member.node.ready())
            member.node.advance()


async def in_a_ready_loop(member):
    loop = ReadyLoop()
    async for _ in member.turns(loop.add(member.node, member.log, member)):
        loop.run()


async def as_an_aio_node(member):
    node = aio.Node(member.raw.config, member.node)
    async for _ in member.turns(node):
        while member.raw.has_ready():
            member.handle(await node.ready())
            node.advance()


@pytest.mark.slow
@pytest.mark.parametrize("drive", [by_hand, in_a_ready_loop, as_an_aio_node])
@pytest.mark.parametrize("is_wrapped", [True, False])
@virtual
async def test_forwarded_read_is_not_answered_by_the_lease_of_a_paused_leader(network, drive, is_wrapped):
    members = [Member(network, id, drive, is_wrapped) for id in PEERS]
    learner = members[-1]

    async def write(data, among):
        leader = await until(lambda: next((member for member in among if member.leads), None))
        leader.node.propose(data)
        await until(lambda: all(member.value == data for member in among))
        return leader

    old = await write(b"old", members)
    learner.node.read_index(b"before the pause")
    await until(lambda: learner.answers)

    network.cut |= directions_between([old.id, LEARNER], PEERS)
    async with old.turn_lock:  # The leader's loop stands still, and its transport gets the read before its next turn.
        await write(b"new", [member for member in members if member not in (old, learner)])
        learner.node.read_index(b"after the new write")
        await asyncio.sleep(0.1)
    await asyncio.sleep(1)
    assert learner.answers[1:] == []
