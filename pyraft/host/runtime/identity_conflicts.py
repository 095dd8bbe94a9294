"""Identity conflicts: a node stops voting and serving if a peer knows its id with another directory or a later start.

It is not enough that its peers refuse it: two such nodes would accept each other, and form a quorum in a group of
three.

The peer's accusation may be wrong, so it is ignored in two cases:

- It is about another directory, and this node knows the accuser with a directory. Then the two have met, or members
  have met both, so the accuser has lost its own directory or learned from a node that has.
- The accuser was removed, and so is in no group of this node.

An accusation ends when the accuser accepts this node, but not when it falls silent, since it may be the only node with
the data. An accusation about another directory also ends with this process. One about a later start is stored on disk
until `pyraft readmit` or `pyraft recover`, because a restart does not make an old copy newer.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from pyraft.host.net.nodes import NodeTable
from pyraft.net.refusal import Refusal

logger = logging.getLogger(__name__)

_ACCUSATIONS: Final = {
    Refusal.OTHER_DIRECTORY: (
        "with another data directory. Start it with the directory that it had last (is the volume mounted?)",
        "the directory of node {accuser} is the wrong one: stop node {accuser}, then restart this one",
    ),
    Refusal.STALE: (
        "from a later start of its data directory, or from another process. This directory is an old copy, or the "
        "original of a copy that was started elsewhere. It stays refused after a restart: start the node with the "
        "directory that the cluster has accepted last",
        "this directory has all that the node ever acknowledged: stop the node and any copy, and use `pyraft readmit`",
    ),
}
"""For each refusal code, two message parts: the conflict with its remedy, and the remedy if the accuser is wrong."""


class IdentityConflicts:
    """Tracks the peers that refuse this node's data directory, and decides whether this node may vote and serve."""

    def __init__(self, nodes: NodeTable, changed: Callable[[], None]) -> None:
        """Call `changed()` whenever `reason` changes."""
        self.reason = ""
        """Why this node must not vote or serve, and the remedy; empty if it may."""
        self._nodes = nodes
        self._changed = changed
        self._accusers: dict[int, Refusal] = {}
        if nodes.stale_for:
            self._accusers[nodes.stale_for] = Refusal.STALE
            self.reason = self._explain(nodes.stale_for)
            logger.error("%s", self.reason)
        nodes.watch(self._update_reason)

    def note_verdict(self, id: int, refusal: Refusal | None) -> None:
        """Record that node `id` refused this node, or accepted it if `refusal` is None."""
        if refusal is None:
            self._accusers.pop(id, None)
        elif refusal in _ACCUSATIONS:
            self._accusers[id] = refusal
        self._update_reason()

    def _counts(self, id: int) -> bool:
        known = self._nodes.get(id)
        is_stranger = known is None or not known.directory
        return not self._nodes.is_removed(id) and (is_stranger or self._accusers[id] is Refusal.STALE)

    def _update_reason(self) -> None:
        accusers = sorted(filter(self._counts, self._accusers))
        self._nodes.mark_stale(next((id for id in accusers if self._accusers[id] is Refusal.STALE), 0))
        accuser = self._nodes.stale_for or min(accusers, default=0)
        reason = self._explain(accuser) if accuser else ""
        if reason == self.reason:
            return
        self.reason = reason
        if reason:
            logger.error("%s", reason)
        else:
            logger.warning("no node objects to the data directory of this one any more: it votes and serves again")
        self._changed()

    def _explain(self, accuser: int) -> str:
        known, otherwise = _ACCUSATIONS[self._accusers[accuser]]
        return (
            f"node {self._nodes.me.id} neither votes nor serves, because node {accuser} knows it {known}. If that is "
            "lost, replace the node by one with a new id; if a quorum is lost, use `pyraft recover` on a node that has "
            f"the data. Only if {otherwise.format(accuser=accuser)}"
        )
