"""The store's nodes, each a real host with the real API, and since when each has served each client."""

from __future__ import annotations

import asyncio
from random import Random
from typing import Final, NoReturn

from aiohttp import web

from examples.raftexample.api import HttpApi
from examples.raftexample.operation.events import Events
from pyraft.admin import Access
from pyraft.blocks import now
from pyraft.host import Group, GroupOptions, Host, HostOptions
from rafttest.virtual.host_machine import HostMachine, make_disk
from rafttest.virtual.machine import VirtualMachine
from rafttest.virtual.network import VirtualNetwork
from tests.simulators.client.ledger import Ledger, NotingStore
from tests.simulators.service.checked_run import Trace

TICK_SECONDS: Final = 0.2
"""Twice the default, since heartbeats are much of a run's cost."""
SESSIONS: Final = 8
SETTLING_SECONDS: Final = 1.0
"""A node that looks as if it served may need so long to reconnect and catch up."""
_LOOK_SECONDS: Final = 0.1
_LATE_SECONDS: Final = 1.0
"""A lease may end so much later than its time to live."""


class Nodes:
    """Nodes 1 to `size`. Every lease has the time to live `ttl`."""

    def __init__(self, network: VirtualNetwork, random: Random, trace: Trace, size: int, ttl: int) -> None:
        self.network = network
        self.ttl = ttl
        self.ledger = Ledger(trace)
        self.clients: list[VirtualMachine] = []
        self.groups: dict[int, Group] = {}
        """Those of the nodes that run."""
        self.hosts: list[Host] = []
        self._founders = {id: f"10.0.0.{id}:7000" for id in range(1, size + 1)}
        self.machines = {
            id: HostMachine(network, id, make_disk(network.loop, random, "store", id, self._founders), random)
            for id in self._founders
        }
        self._trace = trace
        self._leader = (0, 0.0)
        """The leader that has a quorum, or 0, and since when."""
        self._since: dict[tuple[int, int], float] = {}
        """For a client's machine and a node that serves it, since when it has done so."""

    async def start(self, id: int) -> None:
        """Start a node, with the disk that it had."""
        self.machines[id].start()
        await self.machines[id].run(self._serve(id))

    async def _serve(self, id: int) -> None:
        options = HostOptions(
            cluster="store",
            node=id,
            data_dir=None,
            founders=self._founders,
            listen=self._founders[id],
            tick_seconds=TICK_SECONDS,
        )
        host, store = await Host.open(options, **self.machines[id].host_arguments()), NotingStore(self.ledger)
        self.hosts.append(host)
        events = Events(host, "store", store)
        events.may_age_leases = True
        limits = GroupOptions(max_client_sessions=SESSIONS)
        group = self.groups[id] = await host.open_group("store", store, options=limits, listener=events)
        access = Access(None, f"http://{endpoint(id)}", is_public=True)
        api = HttpApi(host, group, store, go_compat=False, max_watches=100, access=access, more={})
        api.open()
        server = web.Server(api.handle, access_log=None)  # type: ignore[arg-type]
        await asyncio.get_running_loop().create_server(server, f"10.0.0.{id}", 80)

    def kill(self, id: int, *, loses_power: bool) -> None:
        del self.groups[id]
        self.machines[id].kill(loses_power=loses_power)

    @property
    def leader(self) -> int:
        """The leader that had a quorum at the last look, or 0."""
        return self._leader[0]

    def has_served(self, client: VirtualMachine, since: float) -> bool:
        """Return whether one node has served `client` without a break, from `since` until now."""
        self._look()
        return any(self._since.get((client.number, id), now()) < since - SETTLING_SECONDS for id in self.machines)

    def note_break(self) -> None:
        """Note a fault that a look does not show."""
        self._leader, self._since = (0, now()), {}

    async def watch(self) -> NoReturn:
        """Keep track of who serves, and check that leases end."""
        while True:
            await asyncio.sleep(_LOOK_SECONDS)
            self._look()
            leader, since = self._leader
            for id, renewed in self.ledger.renewed_at.items():
                if leader and now() > max(renewed, since + SETTLING_SECONDS) + self.ttl + _LATE_SECONDS:
                    self._trace.report("C6", f"lease {id} was last renewed at {renewed:.3f}")

    def _look(self) -> None:
        leader, serving = 0, []
        for id in self.groups:
            following = [one for one, group in self.groups.items() if group.leader == id and self._reach(id, one)]
            if id in following and 2 * len(following) > len(self.machines):
                leader, serving = id, following
        if leader != self.leader:
            self._leader, self._since = (leader, now()), {}
        pairs = [(client.number, id) for client in self.clients if not client.is_paused for id in serving]
        self._since = {pair: self._since.get(pair, now()) for pair in pairs if self._reach(*pair)}

    def _reach(self, one: int, other: int) -> bool:
        is_paused = any(self.machines[id].is_paused for id in (one, other) if id in self.machines)
        return not (is_paused or {(one, other), (other, one)} & self.network.cut)


def endpoint(id: int) -> str:
    """Return the address at which a node serves clients."""
    return f"10.0.0.{id}:80"
