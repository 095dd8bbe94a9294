"""CommitNotices: an append without entries waits a moment for the next append, which replaces it.

The core tells each follower of a new commit index at once, and the follower answers. When one write follows the other,
that is half of all messages, and the next append says the same. To Raft this is a message that is late, or lost.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from raftpb import Message
from raftpb.enums import MSG_APP

HOLD_SECONDS: Final = 0.002


class CommitNotices:
    """The way out for the messages of one group. Those to one node keep their order."""

    __slots__ = ("_held", "_send", "_timer", "_waiting")

    def __init__(self, send: Callable[[Message], None]) -> None:
        self._send = send
        self._held: dict[int, Message] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._waiting: dict[int, int] = {}
        """Followers that have forwarded a proposal, and the ticks for which they still get their notices at once."""

    def send(self, message: Message) -> None:
        """Send `message`, or hold it."""
        to, is_append = message.to, message.type is MSG_APP
        if is_append and not message.entries and to not in self._waiting:
            self._held[to] = message
            if self._timer is None:
                self._timer = asyncio.get_running_loop().call_later(HOLD_SECONDS, self.flush)
            return
        if to in self._held:
            held = self._held.pop(to)
            if not is_append:
                self._send(held)
            if not self._held:
                self.discard()
        self._send(message)

    def note_forwarded(self, id: int) -> None:
        """Take note that callers on node `id` wait to learn of a commit."""
        self._waiting[id] = 2

    def on_tick(self) -> None:
        """Time passed."""
        if self._waiting:
            self._waiting = {id: ticks - 1 for id, ticks in self._waiting.items() if ticks > 1}

    def flush(self) -> None:
        """Send all that is held."""
        held = list(self._held.values())
        self.discard()
        for message in held:
            self._send(message)

    def discard(self) -> None:
        """Drop all that is held."""
        self._held.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
