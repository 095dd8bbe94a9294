"""A port of a program that uses etcd's `Node`: one node that writes, adds a learner, reads and restarts.

    python -m examples.etcd_port

In Go, you write a `select` over `Ready()`, a ticker and a `done` channel. Here, one task handles each Ready and another
one ticks. As in Go, `propose` does not wait for the commit. In a real cluster, wait until your entry is applied before
you report success or expect a read to show it.
"""

import asyncio
import uuid
from collections.abc import Sequence
from contextlib import suppress

from pyraft import ConfChangeError, Config, MemoryStorage, Peer, ReadState, Ready
from pyraft.aio import Node, NodeStoppedError, restart_node, start_node
from raftpb import ConfChange, ConfChangeType, EntryType, Message, Snapshot, decode_change


class Server:
    def __init__(self, node: Node, storage: MemoryStorage) -> None:
        self.node = node
        self.storage = storage
        self.restore(storage.snapshot())  # no Ready repeats a stored snapshot
        self.pending_reads: dict[bytes, asyncio.Future[None]] = {}  # by read context
        self.tasks = [asyncio.create_task(self.serve()), asyncio.create_task(self.tick())]

    async def tick(self) -> None:
        with suppress(NodeStoppedError):
            while True:
                await asyncio.sleep(0.1)
                self.node.tick()

    async def serve(self) -> None:
        try:
            while True:
                ready = await self.node.ready()
                self.persist(ready)
                self.send(ready.messages)
                self.apply(ready)
                self.answer_reads(ready.read_states)
                self.node.advance()
        except NodeStoppedError:
            pass
        finally:
            await self.node.stop()  # after a failure, calls raise

    def persist(self, ready: Ready) -> None:
        # A real application also writes all of this to disk.
        if ready.snapshot is not None:
            self.storage.apply_snapshot(ready.snapshot)
        self.storage.append(ready.entries)
        if ready.hard_state is not None:
            self.storage.set_hard_state(ready.hard_state)

    def send(self, messages: Sequence[Message]) -> None:
        """Encode each message and send it. This example has no network."""

    def restore(self, snapshot: Snapshot) -> None:
        self.state = snapshot.data.splitlines()  # a list of commands

    def apply(self, ready: Ready) -> None:
        if ready.snapshot is not None:
            self.restore(ready.snapshot)
        for entry in ready.committed_entries:
            if entry.type is not EntryType.EntryNormal:
                with suppress(ConfChangeError):
                    self.node.apply_conf_change(decode_change(entry))
            elif entry.data:
                self.state.append(entry.data)

    def answer_reads(self, read_states: Sequence[ReadState]) -> None:
        for read_state in read_states:
            future = self.pending_reads.get(read_state.context)
            if future is not None and not future.done():
                future.set_result(None)

    async def stop(self) -> None:
        await self.node.stop()
        await asyncio.gather(*self.tasks)


async def propose(server: Server, data: bytes) -> None:
    async with asyncio.timeout(10):  # the call waits while there is no leader
        await server.node.propose(data)


async def add_learner(server: Server, node_id: int) -> None:
    change = ConfChange(ConfChangeType.ConfChangeAddLearnerNode, node_id)
    async with asyncio.timeout(10):
        await server.node.propose_conf_change(change)


async def read(server: Server) -> list[bytes]:
    context = uuid.uuid4().bytes
    future = server.pending_reads[context] = asyncio.get_running_loop().create_future()
    try:
        async with asyncio.timeout(10):  # the answer may be lost
            await server.node.read_index(context)
            await future
    finally:
        del server.pending_reads[context]
    return list(server.state)


async def main() -> None:
    storage = MemoryStorage()
    server = Server(start_node(Config(id=1, storage=storage), [Peer(1)]), storage)
    await propose(server, b"x = 1")
    await add_learner(server, 2)
    print("first run:", await read(server))
    await server.stop()

    server = Server(restart_node(Config(id=1, storage=storage)), storage)
    await propose(server, b"x = 2")
    print("after the restart:", await read(server))
    await server.stop()


if __name__ == "__main__":
    asyncio.run(main())
