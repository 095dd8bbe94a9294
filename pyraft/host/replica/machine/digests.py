"""Detects diverged replicas by comparing digests of the members' states.

At every `EVERY`th index, and at each membership change after the bootstrap, each member sends the others a digest. It
covers the membership, the sessions, and the state machine's digest or else all replies so far (`ReplicaState.digest`).
A mismatch at the same index means a nondeterministic state machine, corrupt memory, or a log that mixes two histories.
It is logged once per member and shown in `Group.status()` until a later digest matches. Members announce the mismatches
they have seen, so a restarted member learns of them when it connects.

A member is **outvoted** while a quorum agrees on another state. It then refuses calls, hands its leadership over and
sends no snapshot, but still votes and stores entries. It never repairs itself, because it may be the only right one.
Other mismatches stop nothing: a digest that differs on every member may just hash an unsorted set.

An idle group may not reach such an index for months. So members also send their latest digest when they quiesce, and
every `QUIET_TICKS` while they are awake but apply nothing. While a mismatch is known they do so even when busy.
Otherwise a repaired member would stay out of service for up to `EVERY` entries.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from pyraft.host.base.announcements import Levels, quorum_against
from pyraft.host.membership import list_ids

EVERY: int = 1024
QUIET_TICKS: Final = 50
_KEPT: Final = 16


def why_outvoted(member: int, voters: Collection[int], announced: Callable[[int], Levels]) -> str:
    """Return the refusal of a `member` that is outvoted, with the way out; or an empty string."""
    if not (against := quorum_against(member, voters, announced)):
        return ""
    return (
        f"the state of node {member} differs from the one on which the nodes {list_ids(against)} agree. Ask one of "
        f"those. Start node {member} with their code and settings, or replace it; if its state is the right one, "
        "back it up with max_age=math.inf"
    )


class Digests:
    """Stores and compares the state digests of one group on this node."""

    def __init__(self) -> None:
        self.last: tuple[int, bytes] = (0, b"")
        """The most recently computed (index, digest)."""
        self.differing: dict[int, int] = {}
        """By member, the first index at which its state was seen to differ from this node's."""
        self._is_partial = False
        """True if digests cover only part of the state, so that a later match does not clear a mismatch."""
        self._own: dict[int, bytes] = {}
        self._early: dict[int, tuple[int, bytes]] = {}
        """By member, the latest (index, digest) received for an index that this node has not reached yet."""
        self._quiet_index = 0
        self._quiet_ticks = 0

    def own(self, index: int) -> bytes | None:
        """Return this node's digest at `index`, if it is known."""
        return self._own.get(index)

    def is_quiet_after(self, ticks: int, index: int) -> bool:
        """Advance by `ticks`. Return True every `QUIET_TICKS` while the state stays at `index` or a mismatch is
        known.
        """
        is_counted = index == self._quiet_index or bool(self.differing)
        self._quiet_ticks = self._quiet_ticks + ticks if index and is_counted else 0
        self._quiet_index = index
        if self._quiet_ticks < QUIET_TICKS:
            return False
        self._quiet_ticks = 0
        return True

    def waiting_at(self, index: int) -> list[int]:
        """Return the members whose digest at `index` has arrived but has not been compared yet."""
        return [member for member, (at, _) in self._early.items() if at == index]

    def add(self, index: int, digest: bytes, is_partial: bool = False) -> list[int]:
        """Record this node's digest at `index`, and return the members that are newly found to differ."""
        self.last, self._is_partial = (index, digest), is_partial
        self._own[index] = digest
        if len(self._own) > _KEPT:
            del self._own[next(iter(self._own))]
        arrived = [(member, theirs) for member, (at, theirs) in self._early.items() if at == index]
        return [member for member, theirs in arrived if self.compare(member, index, theirs)]

    def compare(self, member: int, index: int, digest: bytes) -> bool:
        """Compare a member's digest with this node's. Return True only for a new mismatch."""
        own = self._own.get(index)
        if own is None:
            if index > self.last[0]:
                self._early[member] = (index, digest)
            return False
        self._early.pop(member, None)
        if own == digest and member in self.differing:
            # A partial digest is sure to cover the differing part only at the index of the mismatch.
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
        """Forget this node's digests and mismatches, after a snapshot from the leader has replaced the state."""
        self._own.clear()
        self.differing.clear()
