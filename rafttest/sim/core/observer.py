"""Observer: watches a run without changing it. A run without an observer costs only one comparison per event.

The timeline viewers subclass it. An observer may read the simulation and its nodes. It must not use their random
numbers or change anything, so that an observed run has the same trace hash.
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
        """All nodes, in ID order."""
        ...


class Observer:
    """Receives every event before it happens, unless the method says otherwise."""

    def begins(self, sim: Watched) -> None:
        """Observe the start of a run. The simulation has no nodes yet."""

    def noted(self, text: str, m: Message | None) -> None:
        """Observe a trace event, and the message that it concerns, if any."""

    def sent(self, m: Message) -> None:
        """Observe a message that a node sends."""

    def arrives(self, id: int, sent: Message, received: Message) -> None:
        """Observe a message just before delivery to node `id`, which is not `sent.to` if the message is misdirected.

        `received` equals `sent`, but is a different object if the message was serialized.
        """

    def refused(self, error: Exception) -> None:
        """Observe the error with which a node rejected the message just delivered."""

    def touched(self, id: int) -> None:
        """Observe that the core of node `id` has just been called."""
