"""Real hosts with real directories, on a virtual clock and network, so that a seed means the same on any machine."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from importlib.util import find_spec
from random import Random
from unittest.mock import patch

from manual import copy_now, put_back

from pyraft.host import GroupOptions, Host, HostError, HostOptions, SqliteStateMachine
from rafttest.virtual.host_machine import make_system
from rafttest.virtual.loop import VirtualLoop
from rafttest.virtual.machine import VirtualMachine
from rafttest.virtual.network import VirtualNetwork, directions_between
from rafttest.virtual.process import PROCESS

PATIENCE = 120
"""Virtual seconds after which something that should happen never will."""


def reply(request, position):
    return b"%d %d %d" % (position, request.index, request.term)


class Notes:
    """Keeps all requests in order; the reply says where the request is."""

    def __init__(self, _):
        self.kept = []

    def apply(self, requests):
        first = len(self.kept)
        self.kept += [request.data for request in requests]
        return [reply(request, position) for position, request in enumerate(requests, first)]

    def capture(self):
        data = json.dumps([note.decode() for note in self.kept]).encode()
        return lambda: data

    def install(self, data):
        self.kept = [note.encode() for note in json.loads(data)]

    def notes(self):
        return list(self.kept)

    def close(self):
        pass


class SqliteNotes(SqliteStateMachine):
    schema = "CREATE TABLE IF NOT EXISTS notes (position INTEGER PRIMARY KEY, note BLOB NOT NULL)"

    def apply_request(self, connection, request):
        (position,) = connection.execute("SELECT count(*) FROM notes").fetchone()
        connection.execute("INSERT INTO notes VALUES (?, ?)", (position, request.data))
        return reply(request, position)

    def notes(self):
        return [note for (note,) in self.connection.execute("SELECT note FROM notes ORDER BY position")]


LOGS = ["sqlite", "segments"]
MACHINES = {"memory": Notes, "sqlite": SqliteNotes}

if find_spec("rocksdict"):
    from pyraft.host.durable_rocksdb import RocksStateMachine

    class RocksNotes(RocksStateMachine):
        def apply_request(self, pairs, request):
            position = int(pairs.get(b"count") or 0)
            pairs.put(b"note %08d" % position, request.data)
            pairs.put(b"count", b"%d" % (position + 1))
            return reply(request, position)

        def notes(self):
            return [note for _, note in self.pairs.items(b"note ")]

    LOGS.append("rocksdb")
    MACHINES["rocksdb"] = RocksNotes


@dataclass(frozen=True)
class Ack:
    """A write that was acknowledged."""

    note: bytes
    position: int
    index: int
    term: int


@dataclass
class Node:
    id: int
    directory: object
    address: str
    log: str
    groups: list
    founders: dict = field(default_factory=dict)
    join: list = field(default_factory=list)
    vm: VirtualMachine | None = None
    host: Host | None = None
    machines: dict = field(default_factory=dict)

    @property
    def machine(self):
        """Its number in the network."""
        return int(self.address.split(".")[2]) * 256 + self.id


class Deployment:
    """The nodes of one cluster, and what its clients were told."""

    def __init__(self, root, random, network, log="sqlite", machine="memory", name="shop", subnet=0):
        self.root, self.random, self.network = root, random, network
        self.log, self.machine, self.name, self.subnet = log, machine, name, subnet
        self.options = GroupOptions(request_seconds=3.0, snapshot_entries=25, catch_up_entries=3, slow_follower_bytes=0)
        self.nodes = {}
        self.layout = {}
        """The founders of each group."""
        self.acks = {}
        self.written = 0
        self.isolated = set()
        self.seen = Counter()
        """What has happened, by name."""

    def address(self, id):
        return f"10.0.{self.subnet}.{id}:9021"

    def plan(self, layout):
        """Make the founders, without starting them."""
        self.layout = layout
        self.acks = {name: [] for name in layout}
        founders = {id: self.address(id) for ids in layout.values() for id in ids}
        for id in sorted(founders):
            groups = [name for name, ids in layout.items() if id in ids]
            self.nodes[id] = Node(id, self.root / f"data-{id}", founders[id], self.log, groups, founders)

    async def found(self, layout):
        self.plan(layout)
        await self.start(*self.nodes)
        for name in layout:
            await self.write(name, 2)

    def add_node(self, groups, via=None):
        """Make a node that will join, with an id that was never used."""
        id = max(self.nodes) + 1
        join = [self.nodes[one].address for one in via or self.running()]
        self.nodes[id] = Node(id, self.root / f"data-{id}", self.address(id), self.log, list(groups), join=join)
        return id

    # -- processes

    def running(self):
        return [id for id, node in self.nodes.items() if node.host is not None]

    def spawn(self, id, work):
        """Run a coroutine in the process of a node; if that is killed, the task never ends."""
        return self.nodes[id].vm.run(work)

    async def call(self, id, work):
        task = self.spawn(id, work)
        await asyncio.wait([task], timeout=PATIENCE)
        assert task.done(), f"a call on node {id} does not end"
        return task.result()

    async def start(self, *ids):
        for id in ids:
            node = self.nodes[id]
            if node.host is None:
                node.vm = VirtualMachine(self.network, node.machine)  # The node may have moved.
                node.vm.start()
                await self.call(id, self._open(node))

    def options_of(self, node, **more):
        return HostOptions(
            cluster=self.name,
            node=node.id,
            data_dir=node.directory,
            log=node.log,
            founders=node.founders,
            join=node.join,
            advertise=node.address,
            listen=node.address,
            **more,
        )

    async def open_host(self, node, options):
        node.host = await Host.open(options, system=make_system(node.vm, self.random.random()))
        return node.host

    async def _open(self, node):
        host = await self.open_host(node, self.options_of(node))
        for name in node.groups:
            machine = node.machines[name] = MACHINES[self.machine](node.directory / f"state-{name}")
            await host.open_group(name, machine, founders=self.layout[name], options=self.options)

    def kill(self, *ids, keep=True):
        """End processes at once, and leave their files as they are at this moment."""
        for node in (self.nodes[id] for id in ids):
            if node.host is None:
                continue
            host, node.host = node.host, None
            node.vm.kill()
            if keep:
                copy_now(node.directory, self.root / "image")
            host._store.close()  # the system would release its locks
            while node.machines:
                node.machines.popitem()[1].close()
            if keep:
                put_back(self.root / "image", node.directory)
            assert not host.failure.done(), f"node {node.id} has failed: {host.failure.result()!r}"

    def isolate(self, id):
        self.isolated.add(id)
        here = self.nodes[id].machine
        others = {node.machine for node in self.nodes.values()} | {self.subnet * 256 + one for one in range(1, 20)}
        self.network.cut |= directions_between([here], others)

    def reconnect(self):
        self.isolated.clear()
        self.network.heal()

    # -- groups

    def group(self, id, name):
        return self.nodes[id].host.groups[name]

    def serving(self, name):
        """Return the running nodes that take themselves for members."""
        found = [id for id in self.running() if name in self.nodes[id].host.groups]
        return [id for id in found if id in self.group(id, name).members.ids and not self.group(id, name).is_removed]

    def connected(self, name):
        return [id for id in self.serving(name) if id not in self.isolated]

    def begin_write(self, id, name):
        """Start a write through a node; the task's result says whether it was acknowledged."""
        self.written += 1
        note, group, acks = b"%s-%d" % (self.name.encode(), self.written), self.group(id, name), self.acks[name]

        async def write():
            with suppress(HostError):
                acks.append(Ack(note, *map(int, (await group.propose(note)).split())))
                return True
            return False

        return self.spawn(id, write())

    async def write(self, name, count=1):
        """Have so many writes acknowledged; return the node that took the last."""
        async with asyncio.timeout(PATIENCE):
            while count:
                if ids := self.connected(name):
                    id = self.random.choice(ids)
                    count -= await self.begin_write(id, name)
                await asyncio.sleep(0.001)
        return id

    async def leader(self, name):
        while True:
            leader = self.group(await self.write(name), name).leader
            if leader in self.connected(name):
                return leader

    async def check(self, name, required, may_change=False):
        """Invariant: all members have one history, and it has the `required` writes, each where it was acknowledged.

        Every node that has the group is offered a write first. Whichever acknowledges one must be of that history.
        `may_change`: a change may wait for ever, for a node that is lost.
        """
        known = len(self.acks[name])
        await self.write(name)
        offers = [self.begin_write(id, name) for id in self.running() if name in self.nodes[id].host.groups]
        await asyncio.wait(offers)
        if may_change:
            await asyncio.sleep(5)
        members = self.group(await self.write(name), name).members if may_change else await self.settled(name)
        histories = {id: await self.history(id, name) for id in members.ids & {*self.running()}}
        longest = max(histories.values(), key=len)
        for id, history in histories.items():
            assert history == longest[: len(history)], f"group {name} has another history on node {id}"
            for ack in (*required, *self.acks[name][known:]):
                assert history[ack.position : ack.position + 1] == [ack.note], f"{name} on node {id} has lost {ack}"
        assert len({*longest}) == len(longest), f"group {name} has applied a write twice"

    async def settled(self, name):
        """Return the members once no change is under way."""
        async with asyncio.timeout(PATIENCE):
            while (members := self.group(await self.write(name), name).members).goal is not None or members.is_joint:
                await asyncio.sleep(0.5)
        return members

    async def history(self, id, name):
        async with asyncio.timeout(PATIENCE):
            while True:
                with suppress(HostError):
                    await self.call(id, self.group(id, name).read())
                    return self.nodes[id].machines[name].notes()
                await asyncio.sleep(0.1)


class Loop(VirtualLoop):
    def run_in_executor(self, executor, func, *args):
        """Give each process its own default threads: a job of one that was killed never ends."""
        return super().run_in_executor(executor or PROCESS.get(), func, *args)


def simulate(scenario, root, seed=0, kind=Deployment, **options):
    """Run `scenario(deployment)`, and return its result."""
    random = Random(seed)
    loop = Loop(lambda: random.uniform(0.0002, 0.004))
    loop.network = VirtualNetwork(loop, random, lambda *_: random.uniform(0.0005, 0.01), lambda _: None)
    root.mkdir(exist_ok=True)
    deployment = kind(root, random, loop.network, **options)
    try:
        with patch("random._urandom", Random(seed).randbytes):  # `secrets` draws the ids of clusters and directories
            result = loop.run_until_complete(scenario(deployment))
        assert loop.find_failures() == []
    finally:
        deployment.kill(*deployment.nodes, keep=False)
        loop.end()
    return result
