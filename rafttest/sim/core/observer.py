"""Observer: watches a run without changing it. A run without an observer pays one comparison for each event.

The viewers derive from it. An observer may read the simulation and its nodes. It must not use their random numbers or
change anything, so that an observed run has the same trace hash.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from raftpb.message import Message
from rafttest.sim.core.node_view import NodeView
from rafttest.sim.core.options import Options
from rafttest.sim.core.schedule import Schedule


class Watched(Protocol):
    """A simulation, as an observer sees it."""

    options: Options
    schedule: Schedule

    @property
    def nodes(self) -> Mapping[int, NodeView]:
        """All nodes, ascending by id."""
        ...


class Observer:
    """Receives every event before it happens, unless the method says otherwise."""

    def begins(self, sim: Watched) -> None:
        """Take the simulation in which a run begins; it has no nodes yet."""

    def noted(self, text: str, m: Message | None) -> None:
        """Take an event of the trace, and the message that it is about, if there is one."""

    def sent(self, m: Message) -> None:
        """Take a message that leaves its node."""

    def arrives(self, id: int, sent: Message, received: Message) -> None:
        """Take a message that is about to be delivered to node `id`, which may be another than its receiver.

        `received` equals `sent`, and is another object if it travelled as bytes.
        """

    def refused(self, error: Exception) -> None:
        """Take the error of a node that has refused the message just delivered."""

    def touched(self, id: int) -> None:
        """Note that the core of a node has been called."""
