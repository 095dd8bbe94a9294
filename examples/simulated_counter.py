"""How to simulate a loop that has no asyncio in it: `python -m rafttest sim-loop examples.simulated_counter:Simulated`.

A loop that blocks in `select` or on a queue cannot run in the simulator. Its steps can, if they are functions that
return. Keep the waiting and the sockets in your main program, and let an asyncio task call the steps in the test. This
tests the steps, but not the threads and locks around them.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager, closing
from random import Random

from pyraft import Config, Peer, ProposalDroppedError, RawNode, Ready
from pyraft.io import SqliteStorage, Transport
from raftpb import EntryType, Message, decode_change
from rafttest.loop_sim import Place, Program


class Counter:
    """The steps of the program under test."""

    def __init__(self, id: int, members: Iterable[int], first_start: bool) -> None:
        self.storage = SqliteStorage("raft.db", create=first_start)
        self.node = RawNode(Config(id=id, storage=self.storage))
        if self.storage.last_index() == 0:
            self.node.bootstrap([Peer(member) for member in members])
        self.total = 0
        self.callbacks: dict[bytes, Callable[[int], None]] = {}

    def add_one(self, tag: bytes, on_done: Callable[[int], None]) -> None:
        self.node.propose(tag)
        self.callbacks[tag] = on_done

    def handle_ready(self, ready: Ready, send: Callable[[Sequence[Message]], None]) -> None:
        self.storage.save(ready)
        send(ready.messages)
        for entry in ready.committed_entries:
            if entry.type is not EntryType.EntryNormal:
                self.node.apply_conf_change(decode_change(entry))
            elif entry.data:
                self.total += 1
                if on_done := self.callbacks.pop(entry.data, None):
                    on_done(self.total)
        self.node.advance()


async def call_steps(counter: Counter, transport: Transport) -> None:
    async for ready in transport.readies():
        counter.handle_ready(ready, transport.send)


class Simulated(Program):
    """In the test, a `Transport` ticks the node and carries its messages."""

    errors = (ProposalDroppedError, TimeoutError)

    @asynccontextmanager
    async def start(self, place: Place) -> AsyncIterator[Counter]:
        counter = Counter(place.id, place.peers, place.is_first_start)
        transport = Transport(counter.node, group="counter", peers=place.peers)
        with closing(counter.storage):
            async with asyncio.TaskGroup() as tasks, transport:
                tasks.create_task(call_steps(counter, transport))
                yield counter

    def make_call(self, random: Random, number: int) -> bytes:
        return b"%d" % number

    async def call(self, node: Counter, call: bytes) -> int:
        answers: asyncio.Queue[int] = asyncio.Queue()
        node.add_one(call, answers.put_nowait)
        return await asyncio.wait_for(answers.get(), 2)

    def state(self, node: Counter) -> int:
        return node.total
