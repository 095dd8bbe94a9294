"""Fitness: whether this member keeps up with its group, so that the others can do without any one node.

A member is behind from its start until it has applied what its leader has committed, while it gets a snapshot, and
whenever it takes longer than an election timeout to apply what it knows to be committed. It announces that
(`announcements.BEHIND`), so nobody has to ask, and a group that keeps up sends nothing.

A heartbeat does not say how far the leader is: its commit index ends where this member's log does. An append says so,
as do a read and the question whether the group may rest. After a start, a new leader or a lost message the member needs
one of these. If none comes, it makes a read.
"""

from __future__ import annotations

from typing import Final

_ASK_TICKS: Final = 3


class Fitness:
    """What one member knows of its lag. Indexes are those that it has applied, or that are committed."""

    def __init__(self, timeout: int, commit: int) -> None:
        """`timeout`: the election timeout in ticks; `commit`: as the log has it at the start."""
        self.was_fit = False
        """It has caught up once since the start."""
        self._timeout = timeout
        self._is_behind = True
        self._known = self._mark = commit
        """The highest index that is known to be committed; and the one to reach, since `_age` ticks."""
        self._age = 0
        self._unsure_ticks: int | None = 0
        """The ticks for which it has had a leader and not known how far that is; None if it knows."""

    def is_behind(self, applied: int) -> bool:
        """Return True if it does not keep up."""
        return self._is_behind and not self._has_reached(applied)

    def _has_reached(self, applied: int) -> bool:
        return self._unsure_ticks is None and applied >= self._mark

    def note_commit(self, index: int) -> None:
        """Take the leader's commit index."""
        if index > self._known:
            self._known = index
        if self._unsure_ticks is not None:
            self._unsure_ticks, self._mark, self._age = None, self._known, 0

    def note_snapshot(self, index: int) -> None:
        """Take note that the leader sends a snapshot."""
        self.note_commit(index)
        self._is_behind, self._mark, self._age = True, self._known, 0

    def doubt(self, applied: int) -> None:
        """Forget how far the leader is: it is another one, or something of it was lost."""
        self._is_behind = self.is_behind(applied)
        if self._unsure_ticks is None:
            self._unsure_ticks, self._known = 0, applied

    def on_ticks(self, ticks: int, applied: int, commit: int, has_leader: bool) -> bool:
        """Time passed; return True if it has to ask how far the leader is."""
        self._known = max(self._known, commit)
        if self._unsure_ticks is not None and has_leader:
            self._unsure_ticks += ticks
        if has_leader or applied < self._mark <= commit:
            self._age += ticks
        has_reached = self._has_reached(applied)
        if has_reached or self._age > self._timeout:
            self._is_behind, self._mark, self._age = not has_reached, self._known, 0
            self.was_fit |= has_reached
        return has_leader and (self._unsure_ticks or 0) >= _ASK_TICKS
