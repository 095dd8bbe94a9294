"""Detects a leader that has stopped applying entries while another voter keeps up, and so should transfer leadership.

Clients are served only by the leader, and only from what it has applied. This module only measures the delay.
`Transfers.on_ticks` decides whether its cause justifies a transfer.

An equally slow member announces its lag within the request timeout or two election timeouts, whichever is longer
(`pyraft.host.replica.health`). So the leader waits one election timeout more than that, and picks a successor that was
never behind in that period. Where all members are slow, or all are stuck, the leader stays.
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
        """Ticks for which a committed entry may stay unapplied before the leader counts as stalled."""
        self._replica = replica
        self._clock = 0
        self._waiting: deque[tuple[int, int]] | None = None
        """(commit index, clock when it was reached) for each unapplied commit index; None if all are applied."""
        self._behind_at: dict[int, int] = {}
        """By voter, the clock when it was last seen to be behind."""

    def stop(self) -> None:
        """Discard the samples, because this node is not the leader, or any leader would have to wait as it does."""
        self._waiting = None

    def successors(self, ticks: int) -> list[int]:
        """Advance a leader by `ticks`. If it has stalled, return the voters that kept up; otherwise an empty list."""
        replica = self._replica
        self._clock += ticks
        # An entry that is not on this disk yet cannot be applied. `SlowDisk` handles that delay.
        applied, last = replica.state.applied, replica.storage.last_index()
        if last <= applied or (commit := min(replica.node.basic_status().commit, last)) <= applied:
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
