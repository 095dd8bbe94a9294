"""The files of each release's `examples/grpc_node.py` open today, and the newest one's nodes work with today's."""

import asyncio
import json
import shutil
from contextlib import asynccontextmanager
from functools import partial
from itertools import count

import pytest
from mixed_cluster import Nodes
from released_code import NEWEST, TODAY, V0_11, cases_since

from pyraft import NO_LIMIT
from pyraft.io import SqliteStorage

grpc = pytest.importorskip("grpc")
Status = grpc.StatusCode
pytestmark = pytest.mark.long


class GrpcNodes(Nodes):
    def address(self, id):
        return f"127.0.0.1:{self.nodes[id].port}"

    def arguments(self, id):
        flags = ["--founders", *map(self.address, self.founders)] if id in self.founders else []
        flags += [] if (self.directory / f"node-{id}.db").exists() else ["--first-start"]
        return ["-m", "examples.grpc_node", id, self.address(id), *flags]

    def run(self, version, *ids):
        super().run(version, *ids, cwd=self.directory)

    async def attempt(self, id, *requests):
        """Send the requests at once. Return the replies, or None if the node is down or has reached no leader."""
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]

        def send():
            with grpc.secure_channel(self.address(id), grpc.local_channel_credentials(), options) as channel:
                method = channel.unary_unary("/example.Dict/Call")
                calls = [method.future(json.dumps(request).encode(), timeout=2) for request in requests]
                return [json.loads(call.result()) for call in calls]

        try:
            return await asyncio.to_thread(send)
        except grpc.RpcError as error:
            if error.code() not in (Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED):
                raise
            return None

    async def call(self, id, *request):
        await self.until(f"{request} at node {id}", lambda: self.attempt(id, request))

    async def read(self, id, keys):
        requests, values = [("get", key) for key in keys], []
        for first in range(0, len(requests), 50):
            values += await self.until(f"reads at node {id}", partial(self.attempt, id, *requests[first : first + 50]))
        return dict(zip(keys, values, strict=True))


@pytest.mark.parametrize("release", cases_since(V0_11))
def test_old_files_keep_the_keys_and_members_of_their_snapshot_and_their_log(tmp_path, release):
    """Adding node 2 causes a snapshot. After the restart, only that snapshot tells the nodes each other's address."""
    values = {"early": "чай \ud800", "late": 'tea "\n'}

    async def scenario(nodes):
        nodes.add(2)
        nodes.run(release, 1, 2)
        await nodes.call(1, "put", "early", values["early"])
        await nodes.call(1, "add", 2, nodes.address(2))
        await nodes.call(2, "put", "late", values["late"])
        await nodes.end("kill", 1, 2)

        copy = shutil.copytree(nodes.directory, tmp_path / "copy")  # opening a file changes it
        for id in (1, 2):
            with SqliteStorage(copy / f"node-{id}.db", create=False) as log:
                snapshot = log.snapshot()
                assert list(json.loads(snapshot.data)[0]) == ["early"]
                entries = log.entries(snapshot.metadata.index + 1, log.last_index() + 1, NO_LIMIT)
                assert any(b'"late"' in entry.data for entry in entries)

        nodes.run(TODAY, 1, 2)
        await nodes.call(2, "put", "new", "")
        for id in (1, 2):
            assert await nodes.read(id, [*values, "new"]) == {**values, "new": ""}

    (tmp_path / "nodes").mkdir()
    with GrpcNodes(tmp_path / "nodes", 1) as nodes:
        asyncio.run(scenario(nodes))
        assert nodes.errors() == []


@asynccontextmanager
async def writing_without_loss(nodes):
    """Write through each node, and yield a function that waits for ten more writes at each running one.

    In the end, each node must have all acknowledged writes. A key is sent only once, so no repetition can replace it.
    """
    acknowledged = {id: [] for id in nodes.nodes}

    async def write(id):
        for number in count():
            key = f"{id}-{number}"
            if await nodes.attempt(id, ("put", key, key)):
                acknowledged[id].append(key)
            await asyncio.sleep(0.02)

    async def go_on():
        goals = {id: len(acknowledged[id]) + 10 for id in nodes.running()}
        await nodes.until("writes at each node", lambda: all(len(acknowledged[id]) >= goals[id] for id in goals))

    async with asyncio.TaskGroup() as tasks:
        writers = [tasks.create_task(write(id)) for id in acknowledged]
        await go_on()
        yield go_on
        for writer in writers:
            writer.cancel()
    values = {key: key for keys in acknowledged.values() for key in keys}
    assert await asyncio.gather(*(nodes.read(id, values) for id in acknowledged)) == [values] * 3
    assert nodes.errors() == []


def test_mixed_group_loses_no_acknowledged_write_when_each_node_is_killed_in_turn(tmp_path):
    """Node 1 runs the release, and node 2 today's code. Node 3 changes sides, so each version is the majority for one
    round of kills.
    """

    async def scenario(nodes):
        nodes.run(NEWEST, 1, 3)
        nodes.run(TODAY, 2)
        async with writing_without_loss(nodes) as go_on:
            for id, version in (1, NEWEST), (2, TODAY), (3, TODAY), (1, NEWEST), (2, TODAY), (3, NEWEST):
                nodes.kill(id)
                await go_on()
                nodes.run(version, id)
                await go_on()

    with GrpcNodes(tmp_path, 3) as nodes:
        asyncio.run(scenario(nodes))


@pytest.mark.extended
@pytest.mark.parametrize("majority", ["old", "new"])
def test_mixed_group_loses_no_acknowledged_write_when_each_node_is_killed_as_the_leader(tmp_path, majority):
    """Only two nodes run at a time. The one that returns has missed writes, so the other must win the election."""
    versions = {1: NEWEST, 2: TODAY, 3: NEWEST if majority == "old" else TODAY}

    async def scenario(nodes):
        for id in (2, 3):
            nodes.run(versions[id], id)
        async with writing_without_loss(nodes) as go_on:
            for killed, returning in (2, 1), (3, 2), (1, 3), (2, 1):  # After the first, each kill hits the leader.
                nodes.kill(killed)
                nodes.run(versions[returning], returning)
                await go_on()
            nodes.run(versions[2], 2)

    with GrpcNodes(tmp_path, 3) as nodes:
        asyncio.run(scenario(nodes))
