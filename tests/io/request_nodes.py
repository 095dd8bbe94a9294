"""Nodes on `Requests`, whose state is the list of applied commands. Time and the network are virtual."""

import asyncio
import json
from random import Random

import pytest
from waiting import until

from pyraft import Config, RawNode
from pyraft.io import Limits, NotServedError, Requests, SqliteStorage, Transport
from pyraft.util.system import System
from rafttest.virtual.loop import VirtualLoop
from rafttest.virtual.network import VirtualNetwork, directions_between
from rafttest.virtual.process import Process

LATENCY = 0.001
AT_ONCE = 0.02


def address_of(id):
    return f"127.0.0.1:{7100 + id}"


class Node:
    """A command's result is its position in `commands`. `entries` has the commands of each entry."""

    def __init__(self, node, storage, transport, **options):
        self.node, self.storage, self.transport = node, storage, transport
        self.requests = Requests(transport, **options)
        self.commands, self.entries = [], []
        self.snapshot_every = None

    @property
    def leader(self):
        return self.node.basic_status().soft_state.leader

    def apply_commands(self, commands):
        self.entries.append(commands)
        self.commands += commands
        return range(len(self.commands) - len(commands), len(self.commands))

    def restore(self, snapshot):
        self.commands, members = json.loads(snapshot.data)
        self.requests.restore_members(members)

    def advance(self, ready):
        self.node.advance()
        self.requests.advanced(ready)

    async def run(self):
        if not self.storage.snapshot().is_empty():
            self.restore(self.storage.snapshot())
        async for ready in self.transport.readies():
            await self.transport.save_and_send(ready)
            if ready.snapshot is not None:
                self.restore(ready.snapshot)
            for entry in ready.committed_entries:
                self.requests.apply(entry, self.apply_commands)
            self.advance(ready)
            if self.snapshot_every and self.storage.needs_snapshot(self.node, every=self.snapshot_every):
                data = json.dumps([self.commands, self.requests.export_members()]).encode()
                self.storage.make_snapshot(self.node, data, keep=0)


class Nodes(dict):
    """The nodes by id. Node 1 leads at first."""

    def __init__(self, loop, folder):
        self.network, self.now = loop.network, loop.time
        self._loop, self._folder = loop, folder
        self.tasks = {}

    async def found(self, size, **options):
        peers = Requests.initial_members({id: address_of(id) for id in range(1, size + 1)})
        for id in range(1, size + 1):
            await self.start(id, **{"bootstrap": peers, **options})
        await asyncio.sleep(0.05)
        self[1].node.campaign()
        self[1].transport.wake()
        for node in self.values():
            await node.requests.read()

    async def start(self, id, *, bootstrap=(), config=None, kind=Node, known=None, wrap=None, limits=None, **options):
        async def run():
            path = self._folder / f"{id}.db"
            with SqliteStorage(path, create=not path.exists()) as storage:
                node = RawNode(Config(id=id, storage=storage, random=Random(id), **config or {}))
                node = wrap(node) if wrap else node
                if bootstrap:
                    node.bootstrap(bootstrap)
                async with Transport(
                    node, group="g", listen=address_of(id), peers=known, limits=limits or Limits()
                ) as transport:
                    self[id] = kind(node, storage, transport, **options)
                    await self[id].run()

        self.pop(id, None)
        self.tasks[id] = self._loop.create_task(run(), context=Process(id).context)
        await until(lambda: id in self, check=lambda: self.tasks[id].done() and self.tasks[id].result())
        return self[id]

    async def stop(self, id):
        await self[id].transport.close()
        await self.tasks.pop(id)

    async def failure_of(self, id):
        [error] = await asyncio.wait_for(asyncio.gather(self.tasks.pop(id), return_exceptions=True), 30)
        return error

    def cut_off(self, id):
        self.network.cut |= directions_between([id], range(1, 10))

    def on(self, id, call):
        """Run `call` in the process of node `id`, so that the connections which it opens are that node's."""
        return self._loop.create_task(call, context=Process(id).context)

    async def isolate(self, id):
        self.cut_off(id)
        await until(lambda: not self[id].leader)

    async def not_served(self, call, within):
        """Return the NotServedError that `call` must raise within so many seconds."""
        with pytest.raises(NotServedError) as raised:
            await asyncio.wait_for(call, within)
        return raised.value


def play(scenario, folder, monkeypatch):
    """Run `scenario(nodes)`. No node's loop and no callback may fail unnoticed."""

    async def run():
        await asyncio.wait_for(scenario(nodes), 120)
        for id in list(nodes.tasks):
            await nodes.stop(id)

    loop = VirtualLoop(lambda: LATENCY)
    loop.network = VirtualNetwork(loop, Random(1), lambda *_: LATENCY, lambda _: None)
    monkeypatch.setattr("pyraft.net.tcp.System", lambda: System(Random(1), loop.network.make_socket))
    nodes = Nodes(loop, folder)
    try:
        loop.run_until_complete(run())
        assert not loop.find_failures()
    finally:
        loop.end()


def in_virtual_time(scenario):
    """Make a test of `async def scenario(nodes)`, which may have the further parameter `case`."""

    def test(tmp_path, monkeypatch):
        play(scenario, tmp_path, monkeypatch)

    def test_case(tmp_path, monkeypatch, case):
        play(lambda nodes: scenario(nodes, case), tmp_path, monkeypatch)

    return test_case if scenario.__code__.co_argcount == 2 else test
