"""A small and correct program for the tests of scripts. Each call, also a read, goes through the log."""

import asyncio
import json
import uuid
from contextlib import ExitStack, asynccontextmanager

from pyraft import Config, Peer, ProposalDroppedError, RawNode
from pyraft.io import SqliteStorage, Transport
from raftpb import ConfChange, ConfChangeType, EntryType, decode_change
from rafttest.linearizability import Get, KeyValue, Put
from rafttest.loop_sim import Program


class Node:
    def __init__(self, place, raft, storage, stack):
        self.place, self.raft, self.storage, self.stack = place, raft, storage, stack
        self.transport = Transport(raft, group="g", peers={id: f"127.0.0.1:{7100 + id}" for id in range(1, 7)})
        self.values, self.waiting = {}, {}

    async def run(self):
        async for ready in self.transport.readies(0.1):
            await self.transport.save_and_send(ready)
            for entry in ready.committed_entries:
                if entry.type is not EntryType.EntryNormal:
                    self.raft.apply_conf_change(decode_change(entry))
                elif entry.data:
                    self.apply(*json.loads(entry.data))
            self.raft.advance()

    def apply(self, tag, key, value):
        if value is not None:
            self.values[key] = value
        if (answer := self.waiting.get(tag)) and not answer.done():
            answer.set_result(self.values.get(key) if value is None else None)

    async def ask(self, key, value=None):
        answer = self.waiting[tag := uuid.uuid4().hex] = asyncio.Future()
        try:
            self.raft.propose(json.dumps([tag, key, value]).encode())
            return await asyncio.wait_for(answer, 3)
        finally:
            del self.waiting[tag]

    def add(self, id):
        self.raft.propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddNode, id))


class Registers(Program):
    errors = (ProposalDroppedError, TimeoutError)
    model = KeyValue()
    node_class = Node

    @asynccontextmanager
    async def start(self, place):
        with SqliteStorage("raft.db", create=place.is_first_start) as storage, ExitStack() as stack:
            raft = self.make_raft(Config(id=place.id, storage=storage), stack)
            if storage.last_index() == 0 and not place.joins:
                raft.bootstrap([Peer(id) for id in place.peers])
            node = self.node_class(place, raft, storage, stack)
            async with asyncio.TaskGroup() as tasks, node.transport:
                tasks.create_task(node.run())
                yield node

    def make_raft(self, config, stack):
        return RawNode(config)

    def make_call(self, random, number):
        return random.choice([Get("a"), Put("a", number)])

    async def call(self, node, call):
        return await (node.ask(call.key) if isinstance(call, Get) else node.ask(call.key, call.value))

    def has_no_effect(self, error):
        return isinstance(error, ProposalDroppedError)

    def state(self, node):
        return node.values


def changed(base=Registers, **attributes):
    """Return the program with other attributes or methods."""
    return type("Changed", (base,), attributes)()
