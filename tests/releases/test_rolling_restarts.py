"""Hosts are upgraded and rolled back under writes, as "Restart or upgrade all nodes" in operating.md says."""

import asyncio
import re
from contextlib import suppress
from itertools import count, cycle
from pathlib import Path

import aiohttp
import pytest
from mixed_cluster import SECONDS, Nodes
from released_code import NEWEST, TODAY, run
from waiting import until

from pyraft.admin import AdminClient, UnavailableError
from pyraft.host import Client

pytestmark = [pytest.mark.long, pytest.mark.posix]


class NotingNodes(Nodes):
    def __init__(self, directory, size):
        super().__init__(directory, size)
        self.admin = {id: f"127.0.0.1:{node.reserve_port()}" for id, node in self.nodes.items()}
        self.ports = {id: f"127.0.0.1:{node.port}" for id, node in self.nodes.items()}
        self.acknowledged = []

    def arguments(self, id):
        program = Path(__file__).parent / "programs" / "noting_node.py"
        peers = [f"127.0.0.1:{node.peer_port}" for node in self.nodes.values()]
        return [program, id, self.nodes[id].data, self.ports[id], self.admin[id], *peers]

    async def command(self, version, id, *arguments, code=0):
        return await asyncio.to_thread(run, version, "-m", "pyraft", *arguments, "--admin", self.admin[id], code=code)

    async def write(self):
        async with Client(list(self.ports.values()), seconds=SECONDS) as client:
            for number in count():
                await client.propose(note := b"%d" % number)
                self.acknowledged.append(note)
                await asyncio.sleep(0.02)

    async def settle(self):
        """Wait for more writes, and until the nodes are ready and know of no problem. This probes nothing."""
        admins = [self.admin[id] for id in self.running()]
        goal, problems = len(self.acknowledged) + 5, []
        await self.until("writes", lambda: len(self.acknowledged) >= goal)

        async def is_settled():
            async with aiohttp.ClientSession(raise_for_status=True) as session, AdminClient(admins) as client:
                with suppress(aiohttp.ClientError, UnavailableError):
                    for admin in admins:
                        await (await session.get(f"http://{admin}/-/ready")).read()
                    problems[:] = (await client.status()).problems
                    return not problems

        await until(is_settled, seconds=SECONDS, every=0.1, check=self.check, explain=lambda: str(problems))

    async def restart(self, id, version, commands):
        """`commands` is the version of `pyraft`."""
        await self.command(commands, id, "status", "--check")
        assert f"node {id} leads nothing" in await self.command(commands, id, "drain", id)
        await self.end("stop", id)
        self.run(version, id)
        await self.settle()


def test_hosts_roll_to_todays_code_and_back_and_lose_no_write(tmp_path):
    async def scenario():
        nodes.run(NEWEST, 1, 2, 3, 4)
        async with asyncio.TaskGroup() as tasks:
            writer = tasks.create_task(nodes.write())
            await nodes.settle()
            await nodes.restart(2, TODAY, commands=TODAY)
            await nodes.command(NEWEST, 2, "transfer", 1)  # So node 2 has to probe old voters for the removal.
            assert "voters 1, 2, 3 " in await nodes.command(NEWEST, 2, "remove", 4)
            await nodes.end("kill", 4)
            await nodes.settle()
            steps = [(3, TODAY), (1, TODAY), (1, NEWEST), (2, NEWEST), (3, NEWEST)]
            for (id, version), commands in zip(steps, cycle([NEWEST, TODAY])):
                await nodes.restart(id, version, commands)
            writer.cancel()
        for id in (1, 2, 3):
            async with AdminClient(nodes.admin[2]) as admin, Client([nodes.ports[id]], seconds=SECONDS) as client:
                await admin.transfer(id)  # The leader answers the read.
                assert (await client.read()).split()[: len(nodes.acknowledged)] == nodes.acknowledged

    with NotingNodes(tmp_path, 4) as nodes:
        asyncio.run(scenario())
        for node in nodes.nodes.values():
            assert not re.search("ERROR|Traceback|differs from", node.log.read_text()), node.log.read_text()
