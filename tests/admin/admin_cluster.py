"""Hosts with admin ports in this process, and the command `pyraft` aimed at them."""

from __future__ import annotations

import asyncio
import io
import json
from contextlib import asynccontextmanager, redirect_stderr, redirect_stdout
from dataclasses import dataclass

import aiohttp
import pytest
from real_hosts import Cluster
from waiting import until

from pyraft.__main__ import main
from pyraft.admin import client, serve_admin
from pyraft.admin.directory import admin_urls
from pyraft.processes import free_ports


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    """On a busy machine a node may need longer to answer than an operator would wait."""
    monkeypatch.setattr(client, "_GIVEN_SECONDS", 30)
    monkeypatch.setattr(client, "_LEARNED_SECONDS", 30)


@dataclass
class Done:
    code: int
    out: str
    err: str

    @property
    def json(self):
        return json.loads(self.out)


async def pyraft(*arguments):
    def call():
        with redirect_stdout(io.StringIO()) as out, redirect_stderr(io.StringIO()) as err:
            try:
                code = main(list(map(str, arguments)))
            except SystemExit as exit:
                code = exit.code
        return Done(code, out.getvalue(), err.getvalue())

    return await asyncio.to_thread(call)


async def http(method, url, **more):
    async with aiohttp.ClientSession() as session, session.request(method, url, **more) as response:
        return response.status, await response.text(errors="replace")


class Operated(Cluster):
    def __init__(self, directory, size, spare=0):
        super().__init__(directory, size, spare)
        self.addresses = {id: f"127.0.0.1:{port}" for id, port in enumerate(free_ports(size + spare), 1)}
        self.founders = {id: self.addresses[id] for id in self.founders}
        self.servers = {}

    async def serve(self, id, **options):
        self.servers[id] = await serve_admin(self.hosts[id], "127.0.0.1:0", **options)
        return self.servers[id]

    async def settle(self):
        """Wait until every group has a leader, and its members know each other's admin ports."""

        def is_settled(host, group):
            members = group.members.ids & self.hosts.keys()
            known = admin_urls(group).keys() >= members & self.servers.keys() and host.reachable() >= members
            return group.is_removed or (group.leader in self.hosts and group.members.goal is None and known)

        await until(lambda: all(is_settled(host, one) for host in self.hosts.values() for one in host.groups.values()))

    async def at(self, id, *arguments):
        return await pyraft(*arguments, f"--admin={self.servers[id].address}")

    async def stop(self, id):
        if id in self.servers:
            await self.servers.pop(id).close()
        await super().stop(id)
        await until(lambda: all(id not in host.reachable() for host in self.hosts.values()))

    async def close(self):
        await asyncio.gather(*(server.close() for server in self.servers.values()))
        await super().close()


@asynccontextmanager
async def operated(directory, *groups, size=3, spare=0, serve=True):
    nodes = Operated(directory, size, spare)
    try:
        for id in nodes.founders:
            await nodes.start(id, *groups)
            if serve:
                await nodes.serve(id)
        await nodes.settle()
        yield nodes
    finally:
        await nodes.close()
