"""A replicated dictionary without `pyraft.io.Requests`, so that a test can replace any step of its loop."""

import argparse
import asyncio
import json
import logging
import uuid
from contextlib import asynccontextmanager, closing
from functools import partial

from pyraft import Config, Peer, RaftError, RawNode
from pyraft.io import SqliteStorage, Transport
from raftpb import ConfChange, ConfChangeType, EntryType, decode_change

INITIAL_MEMBERS = [1, 2, 3]
ADDRESSES = {node_id: f"127.0.0.1:{7100 + node_id}" for node_id in range(1, 10)}


def create_node(node_id, storage):
    node = RawNode(Config(id=node_id, storage=storage))
    if node_id in INITIAL_MEMBERS and storage.last_index() == 0:
        node.bootstrap([Peer(member) for member in INITIAL_MEMBERS])
    return node


class Replica:
    """One copy of the dictionary, and the Raft node that keeps it up to date."""

    def __init__(self, node, storage, transport):
        self.node = node
        self.storage = storage
        self.transport = transport
        self.state = {}
        self.pending = {}  # a future for each waiting request, by request id

    async def run(self):
        self.restore(self.storage.snapshot())
        async for ready in self.transport.readies(tick_seconds=0.1):
            await self.transport.save_and_send(ready)
            if ready.snapshot is not None:
                self.restore(ready.snapshot)
            for entry in ready.committed_entries:
                self.apply_entry(entry)
            self.node.advance()
            if self.storage.needs_snapshot(self.node, every=10):
                self.save_snapshot()

    def restore(self, snapshot):
        self.state = json.loads(snapshot.data or "{}")

    def save_snapshot(self):
        data = json.dumps(self.state).encode()
        self.storage.make_snapshot(self.node, data, keep=2)
        logging.info("saved a snapshot of the dictionary")

    def apply_entry(self, entry):
        if entry.type is not EntryType.EntryNormal:
            change = decode_change(entry)
            self.node.apply_conf_change(change)
            self.acknowledge(change.context.decode())
        elif entry.data:
            command = json.loads(entry.data)
            self.state.update(command["writes"])
            self.acknowledge(command["id"])

    def acknowledge(self, request_id):
        applied = self.pending.get(request_id)
        if applied is not None and not applied.done():
            applied.set_result(None)


@asynccontextmanager
async def request(replica):
    """Yield a new request id, then wait until an entry with that id is applied."""
    request_id = uuid.uuid4().hex
    applied = asyncio.get_running_loop().create_future()
    replica.pending[request_id] = applied
    try:
        async with asyncio.timeout(3):
            yield request_id
            replica.transport.wake()
            await applied
    finally:
        del replica.pending[request_id]


async def write(replica, writes):
    async with request(replica) as request_id:
        command = {"id": request_id, "writes": writes}
        replica.node.propose(json.dumps(command).encode())


async def change_members(replica, change_type, node_id):
    if node_id not in ADDRESSES:
        raise ValueError("unknown node id")
    async with request(replica) as request_id:
        change = ConfChange(change_type, node_id, context=request_id.encode())
        replica.node.propose_conf_change(change)


async def execute(replica, words):
    match words:
        case ["set", key, value]:
            await write(replica, {key: value})
        case ["get", key]:
            await write(replica, {})
            return f"ok {replica.state.get(key, '')}"
        case ["add", node_id]:
            change_type = ConfChangeType.ConfChangeAddNode
            await change_members(replica, change_type, int(node_id))
        case ["remove", node_id]:
            change_type = ConfChangeType.ConfChangeRemoveNode
            await change_members(replica, change_type, int(node_id))
        case _:
            raise ValueError("unknown command")
    return "ok"


async def serve_client(replica, reader, writer):
    with closing(writer):
        try:
            line = await reader.readline()
            answer = await execute(replica, line.decode().split())
        except (ValueError, RaftError, TimeoutError) as error:
            answer = f"error: {error!r}"
        writer.write(f"{answer}\n".encode())


async def main(node_id, first_start):
    path = f"node-{node_id}.db"
    with SqliteStorage(path, create=first_start) as storage:
        node = create_node(node_id, storage)
        async with Transport(node, group="demo", peers=ADDRESSES) as transport:
            replica = Replica(node, storage, transport)
            handler = partial(serve_client, replica)
            server = await asyncio.start_server(handler, "127.0.0.1", 8100 + node_id)
            with closing(server):
                await replica.run()


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("node_id", type=int)
    parser.add_argument("--first-start", action="store_true")
    args = parser.parse_args()
    logging.basicConfig(level=logging.INFO)
    asyncio.run(main(args.node_id, args.first_start))
