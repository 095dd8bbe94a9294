"""Digests: members compare their states, so that two histories under one name do not go unnoticed.

At every `EVERY`th index, and at each membership change, each member computes a digest of its state and sends it to the
others: of members, sessions, all replies so far, and of the state machine if it has a digest (`ReplicaState.digest`).
Who has another one at the same index has another state: a state machine that depends on more than the log, a damaged
memory, or a log that was joined from two histories. It is logged once for each member and shown in `Group.status()`;
what to do is the operator's decision.
"""

from __future__ import annotations

from typing import Final

EVERY: Final = 1024
_KEPT: Final = 16


class Digests:
    """The digests of one group on this node."""

    def __init__(self) -> None:
        self.last: tuple[int, bytes] = (0, b"")
        """The index and the digest that were computed last."""
        self.differing: dict[int, int] = {}
        """By member, the first index at which its state was seen to differ from this node's."""
        self._own: dict[int, bytes] = {}
        self._early: dict[int, tuple[int, bytes]] = {}
        """By member, the last digest of an index that this node has not reached yet."""

    def add(self, index: int, digest: bytes) -> list[int]:
        """Take this node's digest; return the members that are now known to differ."""
        self.last = (index, digest)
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
