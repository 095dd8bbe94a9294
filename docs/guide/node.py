import argparse
import asyncio
import json
import logging
from contextlib import asynccontextmanager, closing
from functools import partial

from pyraft import Config, RawNode
from pyraft.io import (
    ChangeRefusedError,
    NotServedError,
    Requests,
    SqliteStorage,
    Transport,
)


def address_of(node_id):
    return f"127.0.0.1:{7100 + node_id}"


def create_node(node_id, initial_members, storage):
    node = RawNode(Config(id=node_id, storage=storage))
    if node_id in initial_members and storage.last_index() == 0:
        node.bootstrap(Requests.initial_members(initial_members))
    return node


class Replica:
    """One copy of the dictionary, and the Raft node that keeps it up to date."""

    def __init__(self, node, storage, transport):
        self.node = node
        self.storage = storage
        self.transport = transport
        self.requests = Requests(transport)
        self.state = {}

    async def run(self):
        self.restore(self.storage.snapshot())
        async for ready in self.transport.readies(tick_seconds=0.1):
            await self.transport.save_and_send(ready)
            if ready.snapshot is not None:
                self.restore(ready.snapshot)
            for entry in ready.committed_entries:
                self.requests.apply(entry, self.apply_commands)
            self.node.advance()
            self.requests.advanced(ready)
            if self.storage.needs_snapshot(self.node, every=10):
                self.save_snapshot()

    def restore(self, snapshot):
        if not snapshot.is_empty():
            self.state, members = json.loads(snapshot.data)
            self.requests.restore_members(members)

    def save_snapshot(self):
        data = json.dumps([self.state, self.requests.export_members()]).encode()
        self.storage.make_snapshot(self.node, data, keep=2)
        logging.info("saved a snapshot of the dictionary")

    def apply_commands(self, commands):
        old_values = []
        for key, value in commands:
            old_values.append(self.state.get(key))
            self.state[key] = value
        return old_values


async def execute(replica, words):
    match words:
        case ["set", key, value]:
            await replica.requests.write([key, value])
        case ["get", key]:
            await replica.requests.read()
            return f"ok {replica.state.get(key, '')}"
        case ["add", node_id]:
            await replica.requests.add_member(int(node_id), address_of(int(node_id)))
        case ["remove", node_id]:
            await replica.requests.remove_member(int(node_id))
        case _:
            raise ValueError("unknown command")
    return "ok"


async def serve_client(replica, reader, writer):
    with closing(writer):
        try:
            line = await reader.readline()
            answer = await execute(replica, line.decode().split())
        except (ValueError, NotServedError, ChangeRefusedError) as error:
            answer = f"error: {error!r}"
        writer.write(f"{answer}\n".encode())


@asynccontextmanager
async def running(node_id, address, initial_members, path, first_start):
    with SqliteStorage(path, create=first_start) as storage:
        node = create_node(node_id, initial_members, storage)
        transport = Transport(node, group="demo", listen=address)
        async with asyncio.TaskGroup() as tasks, transport:
            replica = Replica(node, storage, transport)
            tasks.create_task(replica.run())
            yield replica


async def main(node_id, first_start):
    members = {member: address_of(member) for member in (1, 2, 3)}
    address, path = address_of(node_id), f"node-{node_id}.db"
    async with running(node_id, address, members, path, first_start) as replica:
        handler = partial(serve_client, replica)
        server = await asyncio.start_server(handler, "127.0.0.1", 8100 + node_id)
        with closing(server):
            await asyncio.Future()  # Serve forever.


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("node_id", type=int)
    parser.add_argument("--first-start", action="store_true")
    args = parser.parse_args()
    logging.basicConfig(level=logging.INFO)
    asyncio.run(main(args.node_id, args.first_start))
