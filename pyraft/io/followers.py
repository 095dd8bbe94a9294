"""Followers: which entries the followers of a node still need, so that its `SqliteStorage` keeps them."""

from __future__ import annotations

from collections.abc import Mapping

from pyraft import NO_LIMIT, Progress, ProgressState
from pyraft.host.snapshots.policy import needed_from


class Followers:
    """What was noted when a snapshot was last due.

    An own loop reports a snapshot as finished when it has left, not when it has arrived. Until the follower has
    received and restored it, the follower may be silent, and look like one that is gone.
    """

    def __init__(self) -> None:
        self.needed_from = NO_LIMIT
        """The lowest index that a follower is catching up from; beyond all entries if there is none."""
        self._sent: dict[int, int] = {}
        """By follower, the index of a snapshot that it has not confirmed."""

    def note(self, progress: Mapping[int, Progress], me: int, snapshot_index: int, first_index: int) -> None:
        """Take the `progress` of node `me`, whose log has a snapshot at `snapshot_index` and this `first_index`."""
        sent = {}
        for id, one in progress.items():
            is_receiving = one.state is ProgressState.StateSnapshot
            index = one.pending_snapshot if is_receiving else one.next - 1
            was_sent = one.state is ProgressState.StateProbe and index in (snapshot_index, self._sent.get(id))
            if (is_receiving or was_sent) and one.match < index and first_index <= index + 1:
                sent[id] = index
        self._sent = sent
        self.needed_from = min([needed_from(progress, me, NO_LIMIT - 1), *(index + 1 for index in sent.values())])
