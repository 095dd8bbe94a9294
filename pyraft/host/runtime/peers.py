"""Tracks the nodes that share a group with this node, and keeps connections to them."""

from __future__ import annotations

import asyncio
from typing import Final, Protocol

_FAREWELL_SECONDS: Final = 30.0
"""How long a removed node stays connected, so that it learns of its removal."""


class Connections(Protocol):
    """The methods of the transport (`pyraft.host.net.transport`) that GroupPeers needs."""

    def set_peer(self, id: int) -> None:
        """Stay connected to node `id`."""
        ...

    def forget_peer(self, id: int) -> None:
        """Disconnect from node `id`, and stop dialing it."""
        ...


class GroupPeers:
    """The other members of this node's groups."""

    def __init__(self, connections: Connections) -> None:
        self._connections = connections
        self._groups: dict[int, set[int]] = {}
        """By node, the groups that it is a member of."""
        self._farewells: dict[int, asyncio.TimerHandle] = {}

    def add(self, group: int, id: int) -> None:
        """Record that node `id` is a member of `group`, and stay connected to it."""
        if id in self._farewells:
            self._farewells.pop(id).cancel()
        self._groups.setdefault(id, set()).add(group)
        self._connections.set_peer(id)

    def remove(self, group: int, id: int) -> None:
        """Record that node `id` has left `group`. If it shares no other group, disconnect it after a grace period."""
        groups = self._groups.setdefault(id, set())
        groups.discard(group)
        if not groups and id not in self._farewells:
            self._farewells[id] = asyncio.get_running_loop().call_later(_FAREWELL_SECONDS, self._forget, id)

    def forget_group(self, group: int) -> None:
        """Forget a group that was closed here. Its members stay peers."""
        for groups in self._groups.values():
            groups.discard(group)

    def close(self) -> None:
        """Cancel the pending disconnects."""
        for farewell in self._farewells.values():
            farewell.cancel()

    def _forget(self, id: int) -> None:
        del self._farewells[id], self._groups[id]
        self._connections.forget_peer(id)
