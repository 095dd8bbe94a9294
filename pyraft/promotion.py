"""A leader's two choices among its members: which learner may become a voter, and which voter may become the leader."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from pyraft import Progress, ProgressState, Status

__all__ = ["CatchUp", "best_voter"]


class CatchUp:
    """Finds the members that have caught up, in rounds (thesis §4.2.1).

    A member has one round to come within `margin` entries of the commit index at which that round began. So a distant
    member can catch up although writes go on.
    """

    def __init__(self, margin: int, round_length: float) -> None:
        self._margin = margin
        self._round_length = round_length
        self._committed: int | None = None
        """The commit index that a member must reach in this round, which began `_age` ago."""
        self._age = 0.0

    def reset(self) -> None:
        """Forget the round, because this node does not lead or nobody has to catch up."""
        self._committed = None

    def find(self, status: Status, elapsed: float) -> frozenset[int]:
        """Return the members that have reached this round's commit index, and begin the next round if it is due.

        `elapsed` is the time since the last call, in the unit of `round_length`.
        """
        committed = self._committed
        self._age += elapsed
        if committed is None or self._age >= self._round_length:
            self._committed, self._age = status.commit, 0.0
        if committed is None:
            return frozenset()
        return frozenset(id for id, one in status.progress.items() if self._is_near(one, committed))

    def _is_near(self, one: Progress, committed: int) -> bool:
        return one.recent_active and one.state is ProgressState.StateReplicate and one.match + self._margin >= committed


def best_voter(ids: Collection[int], progress: Mapping[int, Progress]) -> int | None:
    """Return the active voter among `ids` with the most replicated entries, or None.

    A voter that is receiving a snapshot is skipped, because requests would have to wait for it. Just after a quorum
    check no voter is active, so None justifies no refusal: ask again at the next tick.
    """
    able = [
        one
        for id, one in progress.items()
        if id in ids and one.recent_active and not one.is_learner and one.state is not ProgressState.StateSnapshot
    ]
    return max(able, key=lambda one: (one.match, -one.id)).id if able else None
