"""Clusters of raftexample's processes, for tests."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
from waiting import until

from examples.raftexample.chaos.cluster_processes import ClusterProcesses
from examples.raftexample.client import Client, UnavailableError, UnknownOutcomeError

QUICK = ("--tick-ms", "50")


def run(scenario: Coroutine[Any, Any, None]) -> None:
    async def bounded() -> None:
        async with asyncio.timeout(90):
            await scenario

    asyncio.run(bounded())


class Scenario:
    """A cluster whose nodes run, and two clients of it; `http` sends whatever it is told."""

    def __init__(self, cluster: ClusterProcesses, client: Client, http: aiohttp.ClientSession) -> None:
        self.cluster = cluster
        self.client = client
        self.http = http
        self.leader = 0

    @staticmethod
    @asynccontextmanager
    async def of(cluster: ClusterProcesses) -> AsyncIterator[Scenario]:
        """Wait until the nodes that run have a leader."""
        async with Client(cluster.urls) as client, aiohttp.ClientSession() as http:
            scenario = Scenario(cluster, client, http)
            scenario.leader = await cluster.wait_for_leader(client)
            yield scenario

    async def ask(self, method: str, id: int, path: str, body: bytes | None = None) -> tuple[int, bytes]:
        """A request just as it is spelt."""
        async with self.http.request(method, self.cluster.urls[id] + path, data=body) as response:
            return response.status, await response.read()

    async def status(self, id: int) -> dict[str, Any]:
        """All that a node tells of itself."""
        told: dict[str, Any] = json.loads((await self.ask("GET", id, "/-/status"))[1])
        return told

    async def change(self, by: int, **change: object) -> tuple[int, bytes]:
        """Ask node `by` for a change of several members at once."""
        return await self.ask("PATCH", by, "/-/members", json.dumps(change).encode())

    async def change_members(
        self, by: int, *, add: Mapping[int, str] | None = None, remove: Collection[int] = ()
    ) -> None:
        """Change the members, and ask again while that takes its time: a busy machine starts nodes slowly."""
        while True:
            try:
                await self.client.change_members(by, add=add, remove=remove)
                return
            except (UnavailableError, UnknownOutcomeError):
                await asyncio.sleep(0.05)

    async def voters(self, id: int) -> list[int]:
        """Whom a node takes for voters."""
        return [one["id"] for one in (await self.status(id))["members"] if one["role"] == "voter"]

    async def until(self, id: int, condition: Callable[[dict[str, Any]], bool]) -> None:
        """Return once `condition` holds for what node `id` tells of itself."""

        async def holds() -> bool:
            try:
                return condition(await self.status(id))
            except (aiohttp.ClientError, OSError):
                return False  # it is starting

        await until(holds, every=0.05)

    async def restart(self, id: int) -> None:
        """Start a node again, and wait until it serves."""
        self.cluster.start(id)
        await self.cluster.wait_for_leader(self.client)


@asynccontextmanager
async def running(directory: Path, size: int = 3, *options: str) -> AsyncIterator[Scenario]:
    """A cluster that has a leader."""
    with ClusterProcesses(directory, size, [*QUICK, *options]) as cluster:
        cluster.start_all()
        async with Scenario.of(cluster) as scenario:
            yield scenario
