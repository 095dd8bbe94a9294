"""LeaseClock: what a process that stood still, or was busy, tells its node about the time.

Leases and promises are measured in ticks, and such a process takes its ticks late:

    a leader      takes all that it missed, and no reads before that, neither from here nor from other members: by then
                  another node may lead
    a follower    takes one, whatever it missed, and none soon after one that was late. It has just heard what came
                  meanwhile, and a promise that begins now must not end sooner for time that has passed before.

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
"""A follower may take a tick so much earlier than one tick after the last, as a part of it. So n ticks of a promise
last n - 1.25 at least, and 0.75 are left for clocks that differ."""


def promise_seconds(tick_seconds: float, options: GroupOptions) -> float:
    """Return how long a promise of a member with these options lasts at least; 0 if it gives none."""
    promises = options.lease_reads or options.promise_lease
    return max(0.0, options.election_ticks - 1 - _EARLY) * tick_seconds if promises else 0.0


class LeaseClock:
    """The time since the last tick of one node was due."""

    def __init__(self, tick_seconds: float, options: GroupOptions) -> None:
        """Begin to measure."""
        self._tick_seconds = tick_seconds
        self._is_used = options.lease_reads
        """Reads are answered by lease; otherwise the node is never behind."""
        self._promises = options.lease_reads or options.promise_lease
        self._ticked_at = self._next_at = asyncio.get_running_loop().time()
        """The time at which the last tick was due, and that of the next one of a follower."""
        self._held: list[Message] = []
        """Reads of other members that wait for the next tick."""

    def is_behind(self) -> bool:
        """Return True if a tick is due."""
        return self._is_used and asyncio.get_running_loop().time() - self._ticked_at > self._tick_seconds

    def holds(self, message: Message) -> bool:
        """Return True, and keep `message`, if it is a read that has to wait."""
        has_to_wait = message.type is MSG_READ_INDEX and self.is_behind()
        if has_to_wait:
            self._held.append(message)
        return has_to_wait

    def tick(self, node: NodeLike, missed: int, count: int, due: float) -> list[Message]:
        """Let `node` take the ticks that it `missed`, or `count` of them if there are no leases. `due`: the loop's time
        at which the last one was. Return the reads that waited.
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
