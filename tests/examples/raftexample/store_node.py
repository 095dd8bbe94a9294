"""A node of raftexample in this process, for tests of its API."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import aiohttp
from waiting import until
from yarl import URL

from examples.raftexample.server.node import Node
from examples.raftexample.settings import parse
from examples.raftexample.store import Store, formats
from pyraft.processes import free_ports


class Client:
    """Sends requests exactly as they are spelt."""

    def __init__(self, session: aiohttp.ClientSession, node: Node) -> None:
        self.node = node
        self.base = f"http://127.0.0.1:{node.client_port}"
        self.session = session

    async def __call__(
        self, method: str, path: str, body: bytes | None = None, headers: dict[str, str] | None = None
    ) -> tuple[int, bytes, dict[str, str]]:
        url = URL(self.base + path, encoded=True)
        async with self.session.request(method, url, data=body, headers=headers) as response:
            return response.status, await response.read(), dict(response.headers)


@asynccontextmanager
async def node_of(directory: Path, *options: str, store: Store | None = None) -> AsyncIterator[Client]:
    """A node that may not know a leader yet."""
    node = Node(parse(["--port", "0", "--data-dir", str(directory / "d"), "--tick-ms", "10", *options]))
    node.store = node.store if store is None else store
    await node.start()
    try:
        async with aiohttp.ClientSession() as session:
            yield Client(session, node)
    finally:
        await node.stop()


@asynccontextmanager
async def serving(directory: Path, *options: str, store: Store | None = None) -> AsyncIterator[Client]:
    """A cluster of one."""
    async with node_of(directory, "--cluster", "http://127.0.0.1:0", *options, store=store) as ask:
        assert (await ask("GET", "/nothing"))[0] == 404  # there is a leader
        yield ask


@asynccontextmanager
async def following(directory: Path) -> AsyncIterator[Client]:
    """A follower of a cluster of one. It is a learner, so it never leads, however busy the machine is."""
    first, second = (f"127.0.0.1:{port}" for port in free_ports(2))
    async with (
        serving(directory / "1", "--cluster", first, "--tick-ms", "100") as leader,
        node_of(directory / "2", "--id", "2", "--join", first, "--listen", second, "--tick-ms", "100") as ask,
    ):
        await leader.node.group.change(learners={2: second})
        await until(lambda: 2 in ask.node.group.members.ids)
        assert (await ask("GET", "/nothing"))[0] == 404
        yield ask


def announce_only(monkeypatch, format: int) -> None:
    """Let the nodes that start from now on behave like a release whose newest format is `format`."""
    monkeypatch.setattr(formats, "COMMON", format)
    monkeypatch.setattr(formats, "VERSIONS", replace(formats.VERSIONS, newest=format))


def run(scenario: Coroutine[Any, Any, None]) -> None:
    async def bounded() -> None:
        async with asyncio.timeout(30):
            await scenario

    asyncio.run(bounded())
