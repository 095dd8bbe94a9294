"""Detects rivals: nodes that `HostOptions.founders` lists but that belong to another cluster of the same name.

A cluster's id is derived from its initial member list. So empty nodes that start with a longer list would bootstrap a
second cluster instead of joining. While a rival exists, a node that started empty and has never known a leader neither
votes nor serves. Any other node may have acknowledged writes, so it continues and only reports the rival.

A rival is forgotten when the refusals end, since it may have had the wrong list and been stopped for that.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Coroutine, Mapping
from typing import Final

from pyraft.host.membership import list_ids
from pyraft.host.net.nodes import Node, NodeTable, Refusal
from pyraft.host.options import HostOptions
from pyraft.host.replica.driver import Driver

logger = logging.getLogger("pyraft.host.rivals")

_BOOTSTRAP_TERM: Final = 1
"""The term of a group's first entries, which no leader has written."""


class Rivals:
    """Tracks the listed initial members that belong to a conflicting cluster, as failed handshakes show."""

    def __init__(
        self,
        options: HostOptions,
        nodes: NodeTable,
        groups: Mapping[int, Driver],
        stored: Collection[int],
        spawn: Callable[[Coroutine[None, None, None]], object],
        changed: Callable[[], None],
    ) -> None:
        """Set up with the open `groups` and the `stored` group numbers. `changed()` is called when `reason` changes."""
        self.reason = ""
        """Why this node must not vote or serve, and the remedy; empty if it may."""
        self._options = options
        self._nodes = nodes
        self._groups = groups
        self._spawn = spawn
        self._changed = changed
        self._closed_with_history = set(stored)
        """The groups that are not open, and may have had a leader."""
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
        elif refusal is None and id in self._expiries:
            del self._expiries[id]
            self._check()

    def note_caller(self, node: Node) -> None:
        """Record a connection from a node of another cluster. Its address must match too, since clusters reuse ids."""
        known = self._nodes.get(node.id)
        if known is not None and known.address == node.address:
            self._add(node.id)

    def note_opened(self, number: int) -> None:
        """Record that a group is open, so that its log shows whether it has had a leader."""
        self._closed_with_history.discard(number)
        self._check()

    def note_closing(self, number: int) -> None:
        """Remember whether a group that is about to be closed has had a leader or started with data."""
        if _has_history(self._groups[number]):
            self._closed_with_history.add(number)

    def _add(self, id: int) -> None:
        if id not in self._options.founders or id == self._options.node or self._nodes.is_removed(id):
            return
        limits = self._options.limits
        longest_pause = limits.refused_retry_seconds + limits.handshake_seconds
        self._expiries[id] = asyncio.get_running_loop().time() + longest_pause
        self._check()
        if not self._is_expiring:
            self._is_expiring = True
            self._spawn(self._expire())

    async def _expire(self) -> None:
        while self._expiries:
            await asyncio.sleep(self._options.limits.refused_retry_seconds)
            now = asyncio.get_running_loop().time()
            self._expiries = {id: expiry for id, expiry in self._expiries.items() if expiry > now}
            self._check()
        self._is_expiring = False

    def _check(self) -> None:
        reason = ""
        if self._expiries and not self._closed_with_history and not any(map(_has_history, self._groups.values())):
            reason = f"node {self._options.node} neither votes nor serves, because {self.problem}"
        if reason == self.reason:
            return
        self.reason = reason
        if reason:
            logger.error("%s", reason)
        else:
            logger.warning("this node no longer waits for a listed node of another cluster")
        self._changed()


def _has_history(group: Driver) -> bool:
    """Return True if the group has ever had a leader on this node, or started with data, as after a restore."""
    storage = group.storage
    if group.elections.last_leader or group.life.cause is not None:  # The log of a failed group may be unreadable.
        return True
    return not storage.snapshot().is_empty() or storage.term(storage.last_index()) > _BOOTSTRAP_TERM
