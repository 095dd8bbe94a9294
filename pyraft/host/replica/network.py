"""Network: what a group asks of the way to its other members."""

from __future__ import annotations

from typing import Protocol

from pyraft.host.base.announcements import Levels
from raftpb import Message


class Network(Protocol):
    """The way of a group to its other members. No method waits, or raises for a peer's sake."""

    def send(self, group: int, message: Message, delay: float = 0.0) -> None:
        """Send, or lose, a message. It may wait for `delay` seconds, to leave with others."""
        ...

    def waits_for_better_voter(self, group: int) -> bool:
        """Return True if this node is not to ask for pre-votes now."""
        ...

    def set_peer(self, group: int, id: int, address: str) -> None:
        """Take note of a member, which was at `address` when it joined."""
        ...

    def forget_peer(self, group: int, id: int) -> None:
        """Forget a node that is no member any more."""
        ...

    def wake_group(self, group: int) -> None:
        """Let the time of a group that rests go on: something happens to it."""
        ...

    def announce(self, group: int, levels: Levels) -> None:
        """Tell the other members what this one supports and promises, before any later message."""
        ...

    def announced(self, group: int, id: int) -> Levels:
        """Return what member `id` has announced. `Driver.note_announcements` is called when that changes."""
        ...

    def send_digest(self, group: int, members: frozenset[int], index: int, digest: bytes) -> None:
        """Send the digest of this node's state to `members`, or lose it."""
        ...
