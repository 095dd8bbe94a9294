"""Routes: sends requests to groups using the slot map, for clients and for the mover."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Sequence
from types import TracebackType
from typing import Final

from pyraft.host import Client, NotServedError, SessionExpiredError, TlsFiles
from pyraft.user_input import typed_list
from pyraft.util.workers import outlive

from .meta.cluster_map import ClusterMap
from .meta.machine import decode_reply
from .slots import META

META_NAME = "meta"
"""The meta group's name in the host."""

_WATCH_SECONDS: Final = 3.0
"""Interval for refreshing the map even when idle, since all known nodes might otherwise be replaced unnoticed."""


def group_name(group: int) -> str:
    """Return the host's name for group number `group`."""
    return f"shard-{group}" if group != META else META_NAME


def group_number(name: str) -> int | None:
    """Return the group number for a host's group name; None if it is not a valid name."""
    found = re.fullmatch(r"shard-([1-9][0-9]{0,18})", name)
    return int(found[1]) if found else META if name == META_NAME else None


class Routes:
    """Connections to groups, each made when it is first used (`moves.carry.Groups`)."""

    def __init__(self, servers: Sequence[str], seconds: float = 2.0, tls: TlsFiles | None = None) -> None:
        """Create routes that connect on the first request.

        `servers` lists some nodes' client addresses; `seconds` is the timeout per request. Raises ValueError for an
        invalid address, OSError if the certificates cannot be read.
        """
        self.map = ClusterMap()
        """The map, as last seen here."""
        self._seconds = seconds
        self.tls = tls
        self._meta = Client(servers, group=META_NAME, seconds=seconds, tls=tls)
        self._servers = typed_list(servers) if isinstance(servers, str) else list(servers)
        self._meta_addresses = self._servers
        self._watch: asyncio.TimerHandle | None = None
        self._is_closed = False
        self._clients: dict[int, tuple[list[str], Client]] = {}
        self._parting: set[asyncio.Task[None]] = set()
        """Tasks that close connections to ended or moved groups, once their requests have timed out."""
        self._refresh: asyncio.Task[None] | None = None

    async def __aenter__(self) -> Routes:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Close all connections."""
        self._is_closed = True
        for pending in (self._refresh, self._watch):
            if pending is not None:
                pending.cancel()
        await asyncio.sleep(0)  # let new tasks start: one cancelled before starting would leak its connection
        for parting in self._parting:
            parting.cancel()
        await asyncio.gather(*self._parting, return_exceptions=True)
        await asyncio.gather(*(client.close() for client in [self._meta, *(one for _, one in self._clients.values())]))

    async def refresh(self) -> ClusterMap:
        """Fetch and return the current map. Concurrent calls share one request. Raises NotServedError."""
        await outlive(self._begin_refresh())
        return self.map

    def _begin_refresh(self) -> asyncio.Task[None]:
        if self._refresh is None or self._refresh.done():
            self._refresh = asyncio.create_task(self._read_map())
            # retrieve the error, since all callers may have given up
            self._refresh.add_done_callback(lambda task: task.cancelled() or task.exception())
        return self._refresh

    async def _read_map(self) -> None:
        if self._watch is not None:
            self._watch.cancel()
        try:
            if data := await self._meta_client().read(b"%d" % self.map.version):
                self.learn(ClusterMap.decode(data))
        finally:
            if not self._is_closed:
                self._watch = asyncio.get_running_loop().call_later(_WATCH_SECONDS, self._begin_refresh)

    def learn(self, found: ClusterMap) -> None:
        """Adopt the map `found` if it is newer than the cached map."""
        if found.version > self.map.version:
            self.map = found
            for number in self._clients.keys() - found.groups.keys():
                self._part(self._clients.pop(number)[1])

    def _part(self, client: Client) -> None:
        """Retire `client`, closing it after its pending requests have had time to finish."""
        parting = asyncio.create_task(self._hang_up(client))
        self._parting.add(parting)
        parting.add_done_callback(self._parting.discard)

    async def _hang_up(self, client: Client) -> None:
        """Close `client` after one request timeout."""
        try:
            await asyncio.sleep(self._seconds)
        finally:
            await client.close()

    async def change(self, command: str, version: int = 0) -> int:
        """Propose `command` (`meta.machine`) to the meta group, and return the map's new version.

        It applies only if the map is at `version`; 0 means any. Raises RefusedError, NotServedError.
        """
        try:
            return decode_reply(await self._meta_client().propose(f"{version} {command}".encode()))
        except SessionExpiredError as error:
            raise NotServedError(str(error), may_still_happen=True) from error

    def propose(self, group: int, command: bytes) -> Awaitable[bytes]:
        """Propose `command` to a group and return the reply. Raises NotServedError, SessionExpiredError."""
        return self._client(group).propose(command)

    def ask(self, group: int, question: bytes) -> Awaitable[bytes]:
        """Run a linearizable query on a group and return the answer. Raises NotServedError."""
        return self._client(group).read(question)

    def _meta_client(self) -> Client:
        """Return a client that tries the meta group's members first, then the other nodes, which redirect it."""
        found = self.map
        if found.meta is not None and not self._is_closed:
            nodes = [node for node in (*found.meta.members(), *sorted(found.nodes)) if node in found.nodes]
            addresses = list(dict.fromkeys([*(found.nodes[node] for node in nodes), *self._servers]))
            if {*addresses} != {*self._meta_addresses}:
                client = Client(addresses, group=META_NAME, seconds=self._seconds, tls=self.tls)
                self._part(self._meta)
                self._meta, self._meta_addresses = client, addresses
        return self._meta

    def _client(self, number: int) -> Client:
        if number == META:
            return self._meta_client()
        group = self.map.groups.get(number)
        if group is None:
            raise NotServedError(f"there is no group {number} in the map of slots", may_still_happen=False)
        addresses = [self.map.nodes[node] for node in group.members()]
        known = self._clients.get(number)
        if known is not None and known[0] == addresses:
            return known[1]
        if known is not None:
            self._part(known[1])
        client = Client(addresses, group=group_name(number), seconds=self._seconds, tls=self.tls)
        self._clients[number] = (addresses, client)
        return client
