"""A node of raftexample in this process: a cluster of one, for tests of its API."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
from yarl import URL

from examples.raftexample.node import Node
from examples.raftexample.settings import parse
from examples.raftexample.store import Store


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
async def serving(directory: Path, *options: str, store: Store | None = None) -> AsyncIterator[Client]:
    """A cluster of one."""
    arguments = [
        "--cluster",
        "http://127.0.0.1:0",
        "--port",
        "0",
        "--data-dir",
        str(directory / "d"),
        "--tick-ms",
        "10",
    ]
    node = Node(parse([*arguments, *options]))
    node.store = node.store if store is None else store
    await node.start()
    try:
        async with aiohttp.ClientSession() as session:
            ask = Client(session, node)
            assert (await ask("GET", "/nothing"))[0] == 404  # there is a leader
            yield ask
    finally:
        await node.stop()


def run(scenario: Coroutine[Any, Any, None]) -> None:
    async def bounded() -> None:
        async with asyncio.timeout(30):
            await scenario

    asyncio.run(bounded())
