"""The interface for observing a run of simulated hosts without affecting it."""

from __future__ import annotations

from typing import Protocol

from raftpb import Message


class HostObserver(Protocol):
    """Receives the events of the main group. It must not use random numbers or change anything, so that an observed run
    has the same trace hash.
    """

    def noted(self, text: str) -> None:
        """Handle an event that was added to the trace."""
        ...

    def sent(self, message: Message) -> None:
        """Handle a message that a node has just sent."""
        ...

    def received(self, node: int, message: Message) -> None:
        """Handle a message that is about to be delivered to node `node`."""
        ...
