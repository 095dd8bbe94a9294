"""Hosts in one process, with real logs and real connections."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection, Coroutine, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from host_cluster import Notebook

from pyraft.host import Group, GroupOptions, Host, HostOptions, Listener
from pyraft.processes import free_ports

TICK = 0.02
QUICK = GroupOptions(request_seconds=10.0, snapshot_entries=50, catch_up_entries=10, slow_follower_bytes=0)


def run(scenario: Coroutine[Any, Any, None], seconds: float = 60) -> None:
    async def bounded() -> None:
        async with asyncio.timeout(seconds):
            await scenario

    asyncio.run(bounded())


def free_addresses(count: int) -> list[str]:
    return [f"127.0.0.1:{port}" for port in free_ports(count)]


class Cluster:
    """Nodes by id, each with a Notebook in every group; a directory outlives its host."""

    def __init__(self, directory: Path, size: int = 3, spare: int = 0) -> None:
        self.directory = directory
        self.addresses = dict(enumerate(free_addresses(size + spare), 1))
        self.founders = {id: self.addresses[id] for id in range(1, size + 1)}
        self.hosts: dict[int, Host] = {}
        self.notebooks: dict[tuple[int, str], Notebook] = {}

    async def start(self, id: int, *groups: str, **options: Any) -> Host:
        """Start a founder, or another node as a joiner, or either of them again."""
        if id in self.founders:
            options.setdefault("founders", self.founders)
        else:
            options.setdefault("join", [self.founders[1]])
            options.setdefault("advertise", self.addresses[id])
        options.setdefault("cluster", "test")
        host = await Host.open(HostOptions(node=id, data_dir=self.directory / str(id), tick_seconds=TICK, **options))
        self.hosts[id] = host
        for name in groups:
            await self.open_group(id, name)
        return host

    async def open_group(
        self,
        id: int,
        name: str = "main",
        founders: Collection[int] | None = None,
        options: GroupOptions = QUICK,
        listener: Listener | None = None,
    ) -> Group:
        notebook = self.notebooks[id, name] = Notebook()
        return await self.hosts[id].open_group(name, notebook, founders=founders, options=options, listener=listener)

    def group(self, id: int, name: str = "main") -> Group:
        return self.hosts[id].groups[name]

    def groups(self, name: str = "main") -> Mapping[int, Group]:
        return {id: host.groups[name] for id, host in self.hosts.items() if name in host.groups}

    async def stop(self, id: int) -> None:
        await self.hosts.pop(id).close()

    async def leader(self, name: str = "main") -> int:
        """The leader that all agree on who are members."""
        while True:
            leaders = {group.leader for group in self.groups(name).values() if not group.is_removed}
            if len(leaders) == 1 and (leader := leaders.pop()) in self.hosts:
                return leader
            await asyncio.sleep(TICK / 4)

    async def close(self) -> None:
        await asyncio.gather(*(host.close() for host in self.hosts.values()))


@asynccontextmanager
async def cluster(
    directory: Path, *groups: str, size: int = 3, spare: int = 0, **options: Any
) -> AsyncIterator[Cluster]:
    """A cluster that is up, with `groups` on every founder."""
    cluster = Cluster(directory, size, spare)
    try:
        for id in cluster.founders:
            await cluster.start(id, *groups, **options)
        yield cluster
    finally:
        await cluster.close()
