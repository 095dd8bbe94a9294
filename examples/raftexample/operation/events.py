"""Events: what has happened to the group on this node since it began."""

from __future__ import annotations

from collections.abc import Callable

from pyraft.host import Listener

from ..store import Store


class Events(Listener):
    """Counts events, and has the watches look again when the state was replaced by the leader's."""

    def __init__(self, store: Store, leads: Callable[[], None]) -> None:
        """Call `leads` whenever this node has become the leader."""
        self.leader_changes = 0
        self.elections_won = 0
        self.snapshots_made = 0
        self.snapshots_installed = 0
        self._store = store
        self._leads = leads

    def leader_started(self, term: int) -> None:
        """See Listener."""
        self.leader_changes += 1
        self.elections_won += 1
        self._leads()

    def following_started(self, leader: int, term: int) -> None:
        """See Listener."""
        self.leader_changes += 1

    def snapshot_made(self, index: int) -> None:
        """See Listener."""
        self.snapshots_made += 1

    def snapshot_installed(self, index: int) -> None:
        """See Listener."""
        self.snapshots_installed += 1
        self._store.on_change()
