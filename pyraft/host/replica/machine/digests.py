"""Digests: members compare their states, so that two histories under one name do not go unnoticed.

At every `EVERY`th index, and at each membership change after the founding, each member sends the others a digest: of
members, sessions, and the state machine's digest or, if it has none, all replies so far (`ReplicaState.digest`).
Who has another one at the same index has another state: a state machine that depends on more than the log, a damaged
memory, or a log that was joined from two histories. It is logged once for each member and shown in `Group.status()`
until a later digest is equal; what to do is the operator's decision. Each member announces the differences that it has
seen, so one that restarts learns of them again when it connects.

A quiet group may not reach such an index for months. So members also send the digest of their last index when they go
to rest, and every `QUIET_TICKS` while they do not rest and apply nothing. While a difference is known they do so in
any case: otherwise a member that was mended would stay out of service for up to `EVERY` entries.
"""

from __future__ import annotations

from typing import Final

EVERY: int = 1024
QUIET_TICKS: Final = 50
_KEPT: Final = 16


class Digests:
    """The digests of one group on this node."""

    def __init__(self) -> None:
        self.last: tuple[int, bytes] = (0, b"")
        """The index and the digest that were computed last."""
        self.differing: dict[int, int] = {}
        """By member, the first index at which its state was seen to differ from this node's."""
        self._is_partial = False
        """Digests cover a part of the state, so equal ones do not show that a difference is gone."""
        self._own: dict[int, bytes] = {}
        self._early: dict[int, tuple[int, bytes]] = {}
        """By member, the last digest of an index that this node has not reached yet."""
        self._quiet_index = 0
        self._quiet_ticks = 0

    def own(self, index: int) -> bytes | None:
        """Return this node's digest at `index`, if it is known."""
        return self._own.get(index)

    def is_quiet_after(self, ticks: int, index: int) -> bool:
        """Count ticks; return True each time that the state has stayed at `index`, or a member has differed, for
        another `QUIET_TICKS`.
        """
        is_counted = index == self._quiet_index or bool(self.differing)
        self._quiet_ticks = self._quiet_ticks + ticks if index and is_counted else 0
        self._quiet_index = index
        if self._quiet_ticks < QUIET_TICKS:
            return False
        self._quiet_ticks = 0
        return True

    def waiting_at(self, index: int) -> list[int]:
        """Return the members whose digest of `index` waits for this node's."""
        return [member for member, (at, _) in self._early.items() if at == index]

    def add(self, index: int, digest: bytes, is_partial: bool = False) -> list[int]:
        """Take this node's digest; return the members that are now known to differ."""
        self.last, self._is_partial = (index, digest), is_partial
        self._own[index] = digest
        if len(self._own) > _KEPT:
            del self._own[next(iter(self._own))]
        arrived = [(member, theirs) for member, (at, theirs) in self._early.items() if at == index]
        return [member for member, theirs in arrived if self.compare(member, index, theirs)]

    def compare(self, member: int, index: int, digest: bytes) -> bool:
        """Compare a member's digest with this node's; return True if it differs, and did not before."""
        own = self._own.get(index)
        if own is None:
            if index > self.last[0]:
                self._early[member] = (index, digest)
            return False
        self._early.pop(member, None)
        if own == digest and member in self.differing:
            # A partial digest covers the part that has differed only at the same index.
            first = self.differing[member]
            if index == first or (index > first and not self._is_partial):
                del self.differing[member]
        if own == digest or member in self.differing:
            return False
        self.differing[member] = index
        return True

    def forget(self, member: int) -> None:
        """Forget what is known of a member that was removed."""
        self.differing.pop(member, None)
        self._early.pop(member, None)

    def restart(self) -> None:
        """Forget what was compared before the state was replaced by the leader's."""
        self._own.clear()
        self.differing.clear()
