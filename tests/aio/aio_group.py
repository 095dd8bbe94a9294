"""A group of `pyraft.aio` nodes in virtual time: each has a task that does what its Readys ask for, and its messages
travel encoded. `settle` lets everything happen that needs no tick.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from random import Random
from typing import Any

from pyraft import (
    ConfChangeError,
    Config,
    MemoryStorage,
    NullLogger,
    Peer,
    ReadState,
    Ready,
    RefusedConfChange,
    Role,
    StepError,
    Storage,
)
from pyraft.aio import Node, NodeStoppedError, start_node
from pyraft.io.nodes import storage_of
from raftpb import EntryType, decode_change, decode_message, encode_message
from raftpb.message import ConfState, Entry, Message


def config_of(id: int, storage: Storage | None = None, **knobs: Any) -> Config:
    """Silent, and with a known sequence of random draws."""
    config = Config(id=id, storage=storage or MemoryStorage(), random=Random(id), logger=NullLogger())
    return replace(config, **knobs)


async def settle() -> None:
    """Return when every task waits for something that does not come by itself: virtual time passes only then."""
    await asyncio.sleep(1)


def keep(storage: MemoryStorage, ready: Ready) -> None:
    """Persist what a Ready holds."""
    if ready.snapshot is not None:
        storage.apply_snapshot(ready.snapshot)
    storage.append(ready.entries)
    if ready.hard_state is not None:
        storage.set_hard_state(ready.hard_state)


def apply_changes(node: Node, entries: list[Entry]) -> None:
    """Apply the membership changes among committed entries."""
    for entry in entries:
        if entry.type is not EntryType.EntryNormal:
            node.apply_conf_change(decode_change(entry))


async def take(node: Node) -> Ready:
    """Take a Ready, save it and apply its membership changes, without `advance`."""
    ready = await node.ready()
    keep(storage_of(node), ready)
    apply_changes(node, ready.committed_entries)
    return ready


class Server:
    """A node, and what its application has seen."""

    def __init__(self, node: Node, storage: MemoryStorage, group: Group) -> None:
        self.node = node
        self.storage = storage
        self.group = group
        self.applied: list[bytes] = []
        self.read_states: list[ReadState] = []
        self.refused: list[RefusedConfChange] = []
        self.conf_state = ConfState()

    async def serve(self) -> None:
        """Do what each Ready asks for, until the node is stopped."""
        with suppress(NodeStoppedError):
            while True:
                ready = await self.node.ready()
                keep(self.storage, ready)
                self.group.send(ready.messages)
                for entry in ready.committed_entries:
                    self._apply(entry)
                self.read_states += ready.read_states
                self.refused += ready.refused_conf_changes
                self.node.advance()

    def _apply(self, entry: Entry) -> None:
        if entry.type is EntryType.EntryNormal:
            if entry.data:
                self.applied.append(entry.data)
            return
        with suppress(ConfChangeError):
            self.conf_state = self.node.apply_conf_change(decode_change(entry))


class Group:
    """Servers by id, and the network between them."""

    def __init__(self) -> None:
        self.servers: dict[int, Server] = {}
        self.cut: set[int] = set()
        """Nodes that no message reaches, and none leaves."""
        self.refused: list[StepError] = []
        """What nodes said to messages that they did not take."""
        self.tasks: set[asyncio.Task[None]] = set()

    def __getitem__(self, id: int) -> Node:
        return self.servers[id].node

    def add(self, node: Node, storage: MemoryStorage) -> Server:
        """Run `node` as a member of the group."""
        server = Server(node, storage, self)
        self.servers[node.status().id] = server
        self.spawn(server.serve())
        return server

    def spawn(self, work: Any) -> None:
        """Run `work` beside everything else; an error in it is one of the test."""
        task: asyncio.Task[None] = asyncio.create_task(work)
        self.tasks.add(task)

    def send(self, messages: list[Message]) -> None:
        """Deliver messages, or lose them."""
        for message in messages:
            if message.to in self.servers and self.cut.isdisjoint({message.from_, message.to}):
                self.spawn(self._deliver(self[message.to], encode_message(message)))

    async def _deliver(self, node: Node, data: bytes) -> None:
        with suppress(NodeStoppedError):
            try:
                await node.step(decode_message(data))
            except StepError as error:
                self.refused.append(error)

    async def elect(self, id: int) -> None:
        """Let `id` lead."""
        self[id].campaign()
        await settle()
        assert self[id].status().soft_state.role is Role.StateLeader

    async def stop(self) -> None:
        """Stop every node, and see that no task failed."""
        for server in self.servers.values():
            await server.node.stop()
        await asyncio.gather(*self.tasks)


@asynccontextmanager
async def group_of(size: int, **knobs: Any) -> AsyncIterator[Group]:
    """Nodes 1 to `size`, without a leader yet."""
    group = Group()
    for id in range(1, size + 1):
        storage = MemoryStorage()
        node = start_node(config_of(id, storage, **knobs), [Peer(peer) for peer in range(1, size + 1)])
        group.add(node, storage)
    await settle()
    yield group
    await group.stop()
