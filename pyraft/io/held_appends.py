"""HeldAppends: delays a leader's appends that carry only a commit index, so that the next append can replace them.

With sequential writes, these appends and their responses are half of all messages.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Final

from raftpb import Message
from raftpb.enums import MSG_APP

_HOLD_SECONDS: Final = 0.002
_WAITING_SECONDS: Final = 1.0
"""For this long after a follower forwards a request, commit updates to that follower are not delayed."""
_LATE_SECONDS: Final = 0.005
"""Appends that are held for longer are late. On a busy machine, any timer may need a few milliseconds."""
_PAUSE_FACTOR: Final = 50
"""After appends were late, none is held for this many times the excess, so that little time is lost in all."""
_FORGIVEN_SECONDS: Final = 2.5
"""This much of a pause is waived after as long without one, so that a rare short stall of the loop starts none."""


class HeldAppends:
    """Delays at most one empty append per peer, and passes it to `send` if no later append replaces it in time.

    The timer cannot fire while the loop runs a slow `apply`. The followers would then apply after the leader, and not
    beside it. So holding pauses whenever it has taken too long.
    """

    def __init__(self, send: Callable[[list[Message]], None]) -> None:
        self._send = send
        self._held: dict[int, Message] = {}
        self._forwarded_at: dict[int, float] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._held_since = 0.0
        self._paused_until = -math.inf

    def note_forwarded(self, peer: int) -> None:
        """Record that `peer` forwarded a request, so its callers are waiting to learn of a commit."""
        self._forwarded_at[peer] = asyncio.get_running_loop().time()

    def hold(self, messages: list[Message]) -> list[Message]:
        """Keep the empty appends that can wait, and return the other messages."""
        loop = asyncio.get_running_loop()
        now = loop.time()
        if now < self._paused_until:
            return messages
        not_since = now - _WAITING_SECONDS
        busy = {m.to for m in messages if m.type is not MSG_APP or m.entries}
        rest = []
        for m in messages:
            if m.to in busy or self._forwarded_at.get(m.to, -math.inf) > not_since:
                rest.append(m)
            elif m.to in self._held and not _replaces(m, self._held[m.to]):
                busy.add(m.to)
                rest.append(m)
            else:
                self._held[m.to] = m
        if self._held and self._timer is None:
            self._held_since = now
            self._timer = loop.call_later(_HOLD_SECONDS, self.flush)
        return rest

    def put_before(self, messages: list[Message]) -> list[Message]:
        """Return `messages`, preceded by each receiver's held append unless that receiver's first message replaces
        it.
        """
        if not self._held:
            return messages
        earlier = [held for m in messages if (held := self._held.pop(m.to, None)) and not _replaces(m, held)]
        if not self._held:
            self._stop_timer()
        return earlier + messages

    def flush(self) -> None:
        """Send all held appends now."""
        self._stop_timer()
        if self._held:
            held, self._held = self._held, {}
            self._send(list(held.values()))

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            now = asyncio.get_running_loop().time()
            if (excess := now - self._held_since - _LATE_SECONDS) > 0:
                self._paused_until = max(self._paused_until, now - _FORGIVEN_SECONDS) + _PAUSE_FACTOR * excess


def _replaces(m: Message, held: Message) -> bool:
    """Return True if the append `m` makes the append `held` redundant."""
    return m.type is MSG_APP and m.term == held.term and m.index >= held.index and m.commit >= held.commit
