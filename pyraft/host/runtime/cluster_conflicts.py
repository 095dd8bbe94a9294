"""Detects nodes that `HostOptions.founders` lists but that belong to another cluster of the same name.

A cluster's id is derived from its initial member list. So empty nodes that start with a longer list would bootstrap a
second cluster instead of joining. Their groups wait for the listed node (`runtime.founding`), and this module says why.

A conflict is forgotten when the refusals end, since the node may have had the wrong list and been stopped for that.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine

from pyraft.host.membership import list_ids
from pyraft.host.net.nodes import Node, NodeTable
from pyraft.host.options import HostOptions
from pyraft.net.refusal import Refusal


class ClusterConflicts:
    """Tracks the listed initial members that belong to a conflicting cluster, as failed handshakes show."""

    def __init__(
        self, options: HostOptions, nodes: NodeTable, spawn: Callable[[Coroutine[None, None, None]], object]
    ) -> None:
        self._options = options
        self._nodes = nodes
        self._spawn = spawn
        self._expiries: dict[int, float] = {}
        """By node of a conflicting cluster, the time at which it is forgotten unless another handshake fails."""
        self._is_expiring = False

    @property
    def problem(self) -> str:
        """A message that names the nodes of a conflicting cluster and the remedy; empty if there are none."""
        if not self._expiries:
            return ""
        return (
            f"node {list_ids(self._expiries)} is listed as an initial member, and belongs to another cluster of the "
            "same name. A cluster does not grow by a longer list: stop the nodes of the unwanted cluster, and "
            "add them to the other one as joiners with empty directories"
        )

    def note_verdict(self, id: int, refusal: Refusal | None) -> None:
        """Record that node `id` refused this node, or accepted it if `refusal` is None."""
        if refusal is Refusal.OTHER_CLUSTER:
            self._add(id)
        elif refusal is None:
            self._expiries.pop(id, None)

    def note_caller(self, node: Node) -> None:
        """Record a connection from a node of another cluster. Its address must match too, since clusters reuse ids."""
        known = self._nodes.get(node.id)
        if known is not None and known.address == node.address:
            self._add(node.id)

    def _add(self, id: int) -> None:
        if id not in self._options.founders or id == self._options.node or self._nodes.is_removed(id):
            return
        limits = self._options.limits
        longest_pause = limits.refused_retry_seconds + limits.handshake_seconds
        self._expiries[id] = asyncio.get_running_loop().time() + longest_pause
        if not self._is_expiring:
            self._is_expiring = True
            self._spawn(self._expire())

    async def _expire(self) -> None:
        while self._expiries:
            await asyncio.sleep(self._options.limits.refused_retry_seconds)
            now = asyncio.get_running_loop().time()
            self._expiries = {id: expiry for id, expiry in self._expiries.items() if expiry > now}
        self._is_expiring = False
