"""Decides how many ticks the Raft node gets after its process was paused or busy.

Leases, and followers' promises not to vote, are measured in ticks, and such a process gets its ticks late:

    a leader      gets all missed ticks, and serves no local or forwarded read before that, because another node may
                  lead by now
    a follower    gets one tick however many it missed, and none soon after a late one. It has only just read the
                  queued messages, and time that passed earlier must not shorten a promise that starts now.

Source: the assumption about clocks in `pyraft.core.lease`.
"""

from __future__ import annotations

import asyncio
from typing import Final

from pyraft import NodeLike, Role
from pyraft.host.options import GroupOptions
from raftpb import Message
from raftpb.enums import MSG_READ_INDEX

_EARLY: Final = 0.25
"""The fraction of a tick by which a follower's tick may come early. A promise of n ticks thus lasts at least n - 1.25
ticks, which leaves 0.75 for clock drift.
"""


def promise_seconds(tick_seconds: float, options: GroupOptions) -> float:
    """Return the minimum seconds for which a member with these options promises not to vote; 0 if it does not."""
    promises = options.lease_reads or options.promise_lease
    return max(0.0, options.election_ticks - 1 - _EARLY) * tick_seconds if promises else 0.0


class LeaseClock:
    """Tracks whether a node's ticks are overdue, so that its leases stay safe."""

    def __init__(self, tick_seconds: float, options: GroupOptions) -> None:
        """Start measuring from now."""
        self._tick_seconds = tick_seconds
        self._is_used = options.lease_reads
        """True if lease reads are enabled. Otherwise `is_behind` is always False."""
        self._promises = options.lease_reads or options.promise_lease
        self._ticked_at = self._next_at = asyncio.get_running_loop().time()
        """Loop times at which the last tick was due, and at which a follower's next tick is due."""
        self._held: list[Message] = []
        """ReadIndex requests from other members that wait for the next tick."""

    def is_behind(self) -> bool:
        """Return True if lease reads are enabled and a tick is overdue."""
        return self._is_used and asyncio.get_running_loop().time() - self._ticked_at > self._tick_seconds

    def holds(self, message: Message) -> bool:
        """Hold `message` and return True if it is a ReadIndex request that must wait for an overdue tick."""
        has_to_wait = message.type is MSG_READ_INDEX and self.is_behind()
        if has_to_wait:
            self._held.append(message)
        return has_to_wait

    def tick(self, node: NodeLike, missed: int, count: int, due: float) -> list[Message]:
        """Tick `node`, and return the ReadIndex requests that were held for this tick.

        Without leases it gets `count` ticks. A leader with lease reads gets all `missed` ticks, and other nodes at most
        one. `due` is the loop time at which the last tick was due.
        """
        now = asyncio.get_running_loop().time()
        if self._promises and node.basic_status().soft_state.role is Role.StateLeader:
            count = missed if self._is_used else 1
        elif self._promises:
            count = int(now >= self._next_at - _EARLY * self._tick_seconds)
        if count:
            node.tick(count)
            self._next_at = max(self._next_at, now) + self._tick_seconds
        self._ticked_at = due
        held, self._held = self._held, []
        return held
