"""Stall: whether a leader has stopped applying entries while another voter keeps up, so that it should give way.

Clients are served only by the leader, and only from what it has applied. The cause does not matter here: an
`async def apply` may wait for a database, or a thread may hold the state machine.

A member that is as slow announces that within a request's timeout, or two election timeouts if that is longer
(`pyraft.host.replica.fitness`). So an entry has to wait for one more election timeout, and the successor must not have
been behind at any tick of that time. Where all members are slow, or all are stuck, the leader stays.
"""

from __future__ import annotations

from collections import deque

from pyraft.host.replica.replica import Replica


class Stall:
    """Compares a leader's progress in applying with what the other voters announce."""

    __slots__ = ("_behind_at", "_clock", "_replica", "_waiting", "limit_ticks")

    def __init__(self, replica: Replica) -> None:
        timeout = replica.options.election_ticks
        self.limit_ticks = max(round(replica.options.request_seconds / replica.tick_seconds), 2 * timeout) + timeout
        """How long a committed entry may wait."""
        self._replica = replica
        self._clock = 0
        self._waiting: deque[tuple[int, int]] | None = None
        """The commit indexes that are not applied, each with the clock when it was reached; None if there are none."""
        self._behind_at: dict[int, int] = {}
        """By voter, the clock when it was last seen to be behind."""

    def stop(self) -> None:
        """Forget the measures: this node does not lead."""
        self._waiting = None

    def successors(self, ticks: int) -> list[int]:
        """Count ticks on a leader. If it should give way, return the voters that have kept up; otherwise none."""
        replica = self._replica
        self._clock += ticks
        # An entry that is not on this disk yet cannot be applied. That delay is for `SlowDisk` to judge.
        commit = min(replica.node.basic_status().commit, replica.storage.last_index())
        applied = replica.state.applied
        if commit <= applied:
            self._waiting = None
            return []
        waiting = self._waiting = self._waiting or deque()
        if not waiting or commit > waiting[-1][0]:
            waiting.append((commit, self._clock))
        while waiting[0][0] <= applied:
            waiting.popleft()
        others = replica.state.members.voters - {replica.id}
        self._behind_at.update((id, self._clock) for id in others if replica.is_behind(id))
        since = self._clock - self.limit_ticks
        if waiting[0][1] > since:
            return []
        return [id for id in others if self._behind_at.get(id, 0) < since]
