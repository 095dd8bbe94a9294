"""Doubts: a node that was told that its id belongs to another directory, or to a later start, neither votes nor serves.

That the others refuse it is not enough: two such nodes know nothing against each other, and are a quorum of three.

An accusation may be wrong, so these do not count:

    another directory, says a node that    the two have met, or members have met both: it is the accuser that has lost
    is known here with a directory         its directory, or has learned from a node that has
    a removed node says so                 it has no part in any group here

An accusation ends when the accuser accepts this node. It does not end when the accuser falls silent: it may be the only
node that has the data. That of another directory ends with the process. That of a later start is kept in the directory,
until `pyraft readmit` or `pyraft recover`: a restart makes an old copy no newer.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from pyraft.host.net.nodes import NodeTable, Refusal

logger = logging.getLogger("pyraft.host.doubts")

_ACCUSATIONS: Final = {
    Refusal.OTHER_DIRECTORY: (
        "with another data directory. Start it with the directory that it had last (is the volume mounted?)",
        "the directory of node {accuser} is the wrong one: stop node {accuser}, then restart this one",
    ),
    Refusal.STALE: (
        "from a later start of its data directory, or from another process. This directory is an old copy, and stays "
        "refused after a restart: start the node with the directory that the cluster has accepted last",
        "this directory has all that the node ever acknowledged: stop the node, and use `pyraft readmit`",
    ),
}
"""What the accuser knows and what to do; then the way out of a wrong accusation."""


class Doubts:
    """What other nodes hold against the directory of this one."""

    def __init__(self, nodes: NodeTable, changed: Callable[[], None]) -> None:
        """Call `changed()` whenever `reason` changes."""
        self.reason = ""
        """Why this node must not vote or serve, with the way out; empty if it may."""
        self._nodes = nodes
        self._changed = changed
        self._accusers: dict[int, Refusal] = {}
        if nodes.stale_for:
            self._accusers[nodes.stale_for] = Refusal.STALE
            self.reason = self._explain(nodes.stale_for)
            logger.error("%s", self.reason)
        nodes.watch(self._judge)

    def note_verdict(self, id: int, refusal: Refusal | None) -> None:
        """Take note that node `id` has refused this one; None: it has accepted it."""
        if refusal is None:
            self._accusers.pop(id, None)
        elif refusal in _ACCUSATIONS:
            self._accusers[id] = refusal
        self._judge()

    def _counts(self, id: int) -> bool:
        known = self._nodes.get(id)
        is_stranger = known is None or not known.directory
        return not self._nodes.is_removed(id) and (is_stranger or self._accusers[id] is Refusal.STALE)

    def _judge(self) -> None:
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
