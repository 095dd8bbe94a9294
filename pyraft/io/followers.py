"""Followers: which entries the followers of a node still need, so that its `SqliteStorage` keeps them."""

from __future__ import annotations

from collections.abc import Mapping

from pyraft import NO_LIMIT, Progress, ProgressState
from pyraft.host.snapshots.policy import needed_from


class Followers:
    """The followers' progress, as recorded when a snapshot was last due.

    An application's own loop reports a snapshot as finished once it is sent, not once it has arrived. Until the
    follower has restored the snapshot, it may be silent and look dead.
    """

    def __init__(self) -> None:
        self.needed_from = NO_LIMIT
        """The lowest index that a follower still needs; NO_LIMIT if there is no such follower."""
        self._sent: dict[int, int] = {}
        """By follower id, the index of a sent snapshot that the follower has not acknowledged."""

    def note(self, progress: Mapping[int, Progress], me: int, snapshot_index: int, first_index: int) -> None:
        """Update `needed_from` from the `progress` of node `me`, given its log's snapshot index and first index."""
        sent = {}
        for id, one in progress.items():
            is_receiving = one.state is ProgressState.StateSnapshot
            index = one.pending_snapshot if is_receiving else one.next - 1
            was_sent = one.state is ProgressState.StateProbe and index in (snapshot_index, self._sent.get(id))
            if (is_receiving or was_sent) and one.match < index and first_index <= index + 1:
                sent[id] = index
        self._sent = sent
        self.needed_from = min([needed_from(progress, me, NO_LIMIT - 1), *(index + 1 for index in sent.values())])
