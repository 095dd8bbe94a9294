"""Nodes of raftexample in this process, on an event loop in a thread of its own: tests may block meanwhile."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Coroutine
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Any, TypeVar

from examples.raftexample.server.node import Node
from examples.raftexample.settings import parse
from pyraft.host import ChangeRefusedError, NotServedError
from pyraft.processes import free_ports

T = TypeVar("T")


class StoreCluster:
    """Founders 1 to `size`, which run, and those that join later. `options` go to each node, `{id}` for its id."""

    def __init__(self, directory: Path, size: int, *options: str) -> None:
        self.nodes: dict[int, Node] = {}
        self._stopped: dict[int, Node] = {}
        self._directory = directory
        self._options = options
        ports = free_ports(size)
        self._initial_members = ",".join(f"127.0.0.1:{port}" for port in ports)
        self._size = size
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)

    def __enter__(self) -> StoreCluster:
        self._thread.start()
        try:
            self.run(self._start())
        except BaseException:
            self.__exit__(None, None, None)
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for id in list(self.nodes):
            self.stop(id)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Do something on the event loop of the nodes."""
        return asyncio.run_coroutine_threadsafe(asyncio.wait_for(work, 30), self._loop).result()

    def url(self, id: int) -> str:
        """The URL for clients."""
        return self.nodes[id].options.client_url

    def urls(self) -> dict[int, str]:
        """The URLs of all nodes that run."""
        return {id: self.url(id) for id in self.nodes}

    def stop(self, id: int) -> None:
        """End a node in good order."""
        node = self._stopped[id] = self.nodes.pop(id)
        self.run(node.stop())

    def restart(self, id: int) -> None:
        """Start a stopped node again, with its data and its ports."""

        async def start() -> None:
            node = Node(self._stopped.pop(id).options)
            await node.start()
            self.nodes[id] = node

        self.run(start())

    def join(self, id: int) -> str:
        """Start a node that is no member yet; return where it listens for nodes."""
        (port,) = free_ports(1)
        self.run(self._begin(id, "--join", self._initial_members, "--listen", f"127.0.0.1:{port}"))
        return f"http://127.0.0.1:{port}"

    def leader(self) -> int:
        """The leader that all nodes agree on."""

        async def agreed() -> int:
            while True:
                leaders = {node.group.leader for node in self.nodes.values()}
                if len(leaders) == 1 and (leader := leaders.pop()):
                    return leader
                await asyncio.sleep(0.01)

        return self.run(agreed())

    def lead(self, id: int) -> None:
        """Let a voter lead, whoever does now: on a busy machine that may change by itself."""

        async def transfer() -> None:
            while self.nodes[id].group.leader != id:
                with suppress(ChangeRefusedError, NotServedError):
                    await self.nodes[id].group.transfer(id)
                await asyncio.sleep(0.01)

        self.run(transfer())

    async def _start(self) -> None:
        await asyncio.gather(*(self._begin(id, "--cluster", self._initial_members) for id in range(1, self._size + 1)))

    async def _begin(self, id: int, *arguments: str) -> None:
        (port,) = free_ports(1)
        options = [one.replace("{id}", str(id)) for one in self._options]
        place = ["--data-dir", str(self._directory / f"node-{id}"), "--port", str(port), "--tick-ms", "50"]
        node = Node(parse(["--id", str(id), *arguments, *place, *options], {}))
        await node.start()
        self.nodes[id] = node
