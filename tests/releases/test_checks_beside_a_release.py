"""Removals, drains and statuses in a group of old and new nodes, also while a new node announces a hung disk."""

import asyncio
import os
from pathlib import Path

import pytest
from mixed_cluster import Nodes
from released_code import NEWEST, TODAY, extended, run

from pyraft.admin import AdminClient, UnavailableError

pytestmark = [pytest.mark.long, pytest.mark.skipif(not hasattr(os, "pwrite"), reason="the disk hangs in os.pwrite")]


class HangingNodes(Nodes):
    def __init__(self, directory):
        super().__init__(directory, 5)
        self.admin = {id: f"127.0.0.1:{node.reserve_port()}" for id, node in self.nodes.items()}
        self.hangs = {id: directory / f"hangs-{id}" for id in self.nodes}

    def arguments(self, id):
        node, program = self.nodes[id], Path(__file__).parent / "programs" / "hanging_disk.py"
        peers = ",".join(f"{one.id}=127.0.0.1:{one.peer_port}" for one in self.nodes.values())
        ports = [f"FOUNDERS={peers}", f"CLIENT_LISTEN=127.0.0.1:{node.port}", f"ADMIN_LISTEN={self.admin[id]}"]
        return [program, self.hangs[id], f"NODE={id}", f"DATA_DIR={node.data}", *ports]

    def command(self, version, id, *arguments, code=0):
        return run(version, "-m", "pyraft", *arguments, "--admin", self.admin[id], code=code)

    async def problems(self):
        async with AdminClient(list(self.admin.values())) as client:
            try:
                return "\n".join((await client.status()).problems)
            except UnavailableError as error:
                return str(error)


@pytest.mark.parametrize("leader", [1, extended(2)])
def test_commands_of_each_version_work_at_nodes_of_the_other(tmp_path, leader):
    """Nodes 1 and 3 run the release."""

    async def is_healthy():
        return not await nodes.problems()

    async def scenario():
        nodes.run(NEWEST, 1, 3)
        nodes.run(TODAY, 2, 4, 5)
        await nodes.until("a healthy cluster", is_healthy)
        nodes.command(TODAY, 1, "transfer", leader)
        nodes.hangs[5].touch()
        async with AdminClient(nodes.admin[1]) as client:
            await client.change(priorities={leader: 1})  # a write that hangs on node 5
        await nodes.until("the announcement", lambda: "node 5 announces a hung disk" in nodes.tail(1))
        assert "no quorum without node 5" in nodes.command(NEWEST, 2, "remove", 1, 3, 4, code=1)
        for version, id in ((TODAY, 3), (NEWEST, 4)):
            assert "node 5 is unhealthy" in nodes.command(version, id, "status", "--check", code=1)
            assert f"node {id} has a snapshot" in nodes.command(version, id, "snapshot", "--node", id)
            assert f"node {id} leads nothing" in nodes.command(version, id, "drain", id)
            assert f"node {id} may lead again" in nodes.command(version, id, "drain", id, "--end")
        assert "voters 1, 2, 3, 5 " in nodes.command(TODAY, 1, "remove", 4)
        assert "voters 1, 2, 3 " in nodes.command(NEWEST, 2, "remove", 5)

    with HangingNodes(tmp_path) as nodes:
        asyncio.run(scenario())
