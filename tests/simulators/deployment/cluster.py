"""Replicas: a virtual cluster with one settings template, whose volumes can be emptied, set aside and remounted."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, cast

from pyraft.disk.identity import drawn_id
from pyraft.disk.interface import Record
from pyraft.host import GroupOptions, HostError, Members, MemoryLog
from pyraft.service import Service, Settings
from rafttest.service.cluster import Cluster, ClusterNode, _Loop
from rafttest.virtual.disk import VirtualDisk


class Replica(ClusterNode):
    """A simulated machine whose data volume you can replace, as you can for a container.

    The machine's `number` and address never change. Its node id, `id`, comes from the volume that is mounted.
    """

    def __init__(self, cluster: Replicas, service: Service, settings: Settings, number: int) -> None:
        super().__init__(cluster, service, settings, number)
        self.number = number
        self._replicas = cluster
        self.empty()

    def __repr__(self) -> str:
        return f"<replica {self.number}, node {self.id}, {'up' if self.is_up else 'down'}>"

    @property
    def volume(self) -> VirtualDisk:
        """The simulated disk that is mounted on this replica. The disk's `node` attribute is the node id."""
        return self._vm.disk

    @property
    def cluster_id(self) -> str:
        """The cluster id on the mounted volume, or an empty string if no cluster has admitted the node yet."""
        return self.volume.identity.cluster_id

    @property
    def is_listed(self) -> bool:
        """True if this replica's advertised address is among the addresses that its own settings list."""
        return self.settings.advertise in self.settings.listed

    def empty(self) -> VirtualDisk:
        """Kill the replica's process, mount a new, empty volume, and return the previous volume."""
        loop, number = self._loop, self._loop.random.getrandbits(61)
        make_log = partial(MemoryLog, cluster=self.settings.cluster, cluster_id="", node=0, random=lambda _: number)
        return self.mount(VirtualDisk(drawn_id(1 + number), loop.random, loop.spend, make_log))

    def mount(self, volume: VirtualDisk) -> VirtualDisk:
        """Kill the replica's process, mount `volume`, and return the previous volume."""
        self.kill()
        before = self._vm.disk
        self._vm.disk = volume
        self.id = volume.node
        volume.wrote = lambda records: self._replicas.wrote(self, records)
        return before

    async def is_ready(self) -> bool:
        """Return True if the readiness probe, `/-/ready`, would report this replica as ready."""
        if not self.is_up or self._vm.is_paused or self.node.why_not_ready:
            return False
        try:
            async with asyncio.timeout(1.0):
                await self.run(self.node.group.read())
        except (HostError, TimeoutError):
            return False
        return True


class Replicas(Cluster):
    """Replicas numbered from 1. The first `listed` are in the list of initial members. None is started yet.

    With `has_names`, they advertise host names such as `replica-1` instead of IP addresses. The caller must resolve
    these.
    """

    def __init__(
        self,
        service: Service,
        listed: int = 3,
        options: GroupOptions | None = None,
        *,
        has_names: bool = False,
        **settings: Any,
    ) -> None:
        super().__init__(cast(_Loop, asyncio.get_running_loop()), service, 0, options or GroupOptions(), replay=False)
        self.wrote: Callable[[Replica, Sequence[Record]], None] = lambda *_: None
        """Called with a replica and the records that it has just committed to its volume."""
        self.all: list[Replica] = []
        self._service = service
        self._has_names = has_names
        self._template = Settings(epoch=1, group=self._options, **settings)
        self.set_list(listed)
        for _ in range(listed):
            self.scale_up()

    @property
    def listed(self) -> int:
        """The number of initial members that the settings template lists."""
        return len(self._template.listed)

    def address_of(self, number: int) -> str:
        return f"replica-{number}:9021" if self._has_names else self._address(number)

    def set_list(self, listed: int) -> None:
        """List the first `listed` replicas as the initial members. Each replica sees the change at its next start."""
        founders = [self.address_of(number) for number in range(1, listed + 1)]
        self._template = replace(self._template, founders=founders)
        for one in self.all:
            one.settings = replace(one.settings, founders=founders)

    def set_service(self, service: Service) -> None:
        """Set the application version of all replicas. Each replica switches to it at its next start."""
        self._service = service
        for one in self.all:
            one.service = service

    def scale_up(self) -> Replica:
        """Add and return a replica with an empty volume, without starting it."""
        number = len(self.all) + 1
        listen, clients = self._address(number), self._address(number, 8021)
        settings = replace(self._template, listen=listen, advertise=self.address_of(number), client_listen=clients)
        self._nodes[number] = replica = Replica(self, self._service, settings, number)
        self.all.append(replica)
        return replica

    def scale_down(self) -> Replica:
        """Kill and discard the last replica, and return it. It remains a member of the cluster."""
        replica = self.all.pop()
        del self._nodes[replica.number]
        replica.kill()
        return replica

    async def start(self) -> None:
        """Start all replicas that are down, concurrently."""
        await asyncio.gather(*(one.restart() for one in self.all if not one.is_up))

    async def are_ready(self, replicas: Sequence[Replica]) -> bool:
        """Return True if all `replicas` pass the readiness probe, and none was killed during the probes."""
        processes = [one._vm.process for one in replicas]
        answers = await asyncio.gather(*(one.is_ready() for one in replicas))
        return all(answers) and all(process.is_alive for process in processes)

    def members(self, cluster_id: str | None = None) -> Members:
        """Return the newest membership that a running replica knows. `cluster_id` limits this to one cluster."""
        known = [one.node.group.members for one in self.all if one.is_up and cluster_id in (None, one.cluster_id)]
        return max(known, key=lambda members: members.version, default=Members())
