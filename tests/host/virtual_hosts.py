"""Real hosts, with their frames and handshakes, on the clock, network and disks of the host simulator."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Coroutine
from random import Random
from typing import Any, TypeVar, cast

from host_cluster import Notebook

from pyraft.host import Group, GroupOptions, Host, HostError, HostOptions, MemoryLog, SnapshotStore, cluster_id
from pyraft.host.base.system import System
from pyraft.host.snapshots.files import Files
from rafttest.host_sim.system.disk import VirtualDisk
from rafttest.host_sim.system.files import FilesOfProcess
from rafttest.host_sim.system.loop import VirtualLoop
from rafttest.host_sim.system.network import VirtualNetwork
from rafttest.host_sim.system.process import Process

T = TypeVar("T")


def address(id: int) -> str:
    return f"10.0.0.{id}:7000"


class Hosts:
    """Nodes by id, each with a Notebook in every group. A disk outlives its host."""

    def __init__(self, size: int, loop: VirtualLoop | None = None) -> None:
        self.loop = loop or VirtualLoop()
        self.latency = 0.001
        self.network = self.loop.network = VirtualNetwork(self.loop, Random(1), lambda *_: self.latency, lambda _: None)
        self.founders = {id: address(id) for id in range(1, size + 1)}
        self.hosts: dict[int, Host] = {}
        self.disks: dict[int, VirtualDisk] = {}
        self.snapshots: dict[int, SnapshotStore] = {}
        self.notebooks: dict[tuple[int, str], Notebook] = {}
        self.processes: dict[int, Process] = {}
        self._random = Random(size)

    def on(self, id: int, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run `work` in the process of a node."""
        return self.processes[id].context.copy().run(self.loop.create_task, work)

    async def start(self, id: int, *groups: str, options: GroupOptions | None = None, **more: Any) -> Host:
        """Start a founder, or another node as a joiner, or either of them again. Without a disk it gets a new one."""
        founders = self.founders if id in self.founders else {}
        if id not in self.disks:
            directory, founded = self._random.getrandbits(61), cluster_id("c", founders) if founders else ""
            self.disks[id] = VirtualDisk(
                id,
                self._random,
                self.loop.spend,
                lambda: MemoryLog(cluster="c", cluster_id=founded, node=id, random=lambda _: directory),
            )
        process = self.processes[id] = Process(id)
        self.network.light(id)
        more = {"join": () if founders else (address(1),), "listen": address(id), **more}
        given = HostOptions(cluster="c", node=id, founders=founders, **more)
        snapshots = self.snapshots[id] = SnapshotStore(cast(Files, FilesOfProcess(self.disks[id].files, process)))
        system = System(Random(self._random.getrandbits(64)), self.network.make_socket)
        host = await self.on(id, Host.open(given, store=self.disks[id].open(), snapshots=snapshots, system=system))
        self.hosts[id] = host
        for name in groups:
            await self.open_group(id, name, options=options)
        return host

    async def start_all(self, *groups: str, options: GroupOptions | None = None) -> None:
        for id in self.founders:
            await self.start(id, *groups, options=options)

    async def open_group(
        self, id: int, name: str, founders: Collection[int] | None = None, options: GroupOptions | None = None
    ) -> Group:
        notebook = self.notebooks[id, name] = Notebook()
        return await self.on(id, self.hosts[id].open_group(name, notebook, founders=founders, options=options))

    def kill(self, id: int, *, loses_power: bool = False) -> None:
        del self.hosts[id]
        self.processes[id].die()
        self.network.end_process(self.processes[id], loses_power)
        if loses_power:
            self.disks[id].lose_power()

    def cut_off(self, id: int) -> None:
        self.network.cut |= {pair for other in range(1, 10) if other != id for pair in ((id, other), (other, id))}

    def group(self, id: int, name: str = "main") -> Group:
        return self.hosts[id].groups[name]

    async def propose(self, id: int, data: bytes = b"x", name: str = "main") -> bytes:
        return await self.on(id, self.group(id, name).propose(data))

    async def read(self, id: int, name: str = "main") -> list[bytes]:
        await self.on(id, self.group(id, name).read())
        return self.notebooks[id, name].lines

    async def lead(self, id: int, name: str = "main") -> None:
        """Let a node lead."""
        await self.until(lambda: self.group(id, name).leader in self.hosts)
        await self.read(id, name)
        await self.on(id, self.group(id, name).transfer(id))
        await self.read(id, name)

    async def serves(self, id: int, name: str = "main", seconds: float = 20.0) -> bool:
        """Tell whether a node answers a read within so many seconds."""
        end = self.loop.time() + seconds
        while self.loop.time() < end:
            try:
                await self.read(id, name)
            except HostError:
                await asyncio.sleep(0.2)
            else:
                return True
        return False

    async def until(self, condition: Callable[[], bool], seconds: float = 30.0) -> None:
        async with asyncio.timeout(seconds):
            while not condition():
                await asyncio.sleep(0.02)


def play(scenario: Callable[[Hosts], Awaitable[None]], size: int = 3) -> None:
    """Run a scenario with `size` founders, none of which runs yet."""
    hosts = Hosts(size)

    async def bounded() -> None:
        async with asyncio.timeout(600):
            await scenario(hosts)

    try:
        hosts.loop.run_until_complete(bounded())
        assert not [host.failure.result() for host in hosts.hosts.values() if host.failure.done()]
        assert not hosts.loop.find_failures()
    finally:
        hosts.loop.end()
