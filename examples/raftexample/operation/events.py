"""The store's listener for events of its Raft group."""

from __future__ import annotations

from collections.abc import Callable

from pyraft.host import Listener

from ..store import Store


class Events(Listener):
    """Wakes the watches after a snapshot is installed, and reports when this node becomes leader."""

    def __init__(self, store: Store, leads: Callable[[], None]) -> None:
        """Call `leads` whenever this node has become the leader."""
        self._store = store
        self._leads = leads

    def leader_started(self, term: int) -> None:
        """Call the `leads` callback."""
        self._leads()

    def snapshot_installed(self, index: int) -> None:
        """Wake the watches, since the state was replaced."""
        self._store.on_change()
