"""Node: one process of the store. It runs any number of replicas of shard groups. Founding members of the cluster also
run a replica of the meta group.

    Host ── groups ──> ClientServer, one port for the clients of them all
      ├── Agent: the replicas that the map wants here
      └── Mover: the moves in the map, while this node leads the meta group
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from types import TracebackType
from typing import Final

from pyraft.host import ClientLimits, ClientServer, GroupOptions, Host, HostOptions, normalize_address
from pyraft.host.support import has_log, refuse_traces

from .agent import Agent
from .meta import Meta
from .moves.mover import Mover
from .routes import META_NAME, Routes
from .slots import SLOTS

MAX_CONNECTIONS: Final = 800
"""Each client program, mover and agent has one for each group that this node leads. A process may usually open 1,024
files."""
_MAP_FILE: Final = "shardkv-map"


class Node:
    """One process of the store; close it, or use it as a context."""

    def __init__(self, host: Host, servers: Sequence[str], options: GroupOptions, slots: int, connections: int) -> None:
        """Use `Node.open`."""
        self.host = host
        self.server = ClientServer(ClientLimits(connections=connections), host.system)
        self.meta = Meta(slots)
        """The map here; an empty one on a node that is no founder."""
        self._routes = [Routes(servers, tls=host.options.tls) for _ in range(2)]
        self.mover = Mover(self.meta, self._routes[0], host.fail)
        meta = self.meta if host.options.founders else None
        directory = host.options.data_dir
        file = directory / _MAP_FILE if directory is not None and meta is None else None
        self.agent = Agent(host, self.server, self._routes[1], options, meta, file)
        self._options = options
        self._task: asyncio.Task[None] | None = None

    @classmethod
    async def open(
        cls,
        options: HostOptions,
        servers: Sequence[str],
        group_options: GroupOptions | None = None,
        *,
        open_host: Callable[[HostOptions], Awaitable[Host]] = Host.open,
        slots: int = SLOTS,
        connections: int = MAX_CONNECTIONS,
    ) -> Node:
        """Start a node. `HostOptions.client_address` is where it serves clients; `servers`: where the founders do.
        `HostOptions.tls` is for clients too. `connections`: the most that clients may have.

        Raises as `Host.open`, also for an address where no client could reach it, and OSError if that port is taken.

        A simulation has its own way to open a host, and fewer slots: its keys all lie in the first ones.
        """
        normalize_address(options.client_address)  # it goes into the map, for everybody
        ClientLimits(connections=connections)  # raises before anything is open
        if options.data_dir is not None and (options.data_dir / _MAP_FILE).exists() and not has_log(options.data_dir):
            refuse_traces(options.data_dir, [_MAP_FILE])
        node = cls(await open_host(options), servers, group_options or GroupOptions(), slots, connections)
        try:
            await node._start()
        except BaseException:
            await node.close()
            raise
        return node

    async def _start(self) -> None:
        host = self.host
        await self.server.start(host.options.client_address, host.options.tls)
        if host.options.founders:
            group = await host.open_group(META_NAME, self.meta, options=self._options, listener=self.mover)
            self.server.add(group, self.meta.answer)
        self._task = asyncio.create_task(self.agent.run())
        self._task.add_done_callback(self._note_end)

    def _note_end(self, task: asyncio.Task[None]) -> None:
        """Fail as a whole if the agent has failed: a node that does not follow the map would look well."""
        if not task.cancelled() and isinstance(error := task.exception(), Exception):
            self.host.fail(error)

    async def __aenter__(self) -> Node:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Stop in good order. Raises as `Host.close`."""
        self.mover.close()
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])
        await asyncio.gather(self.server.close(), *(routes.close() for routes in self._routes))
        await self.host.close()
