"""Events: what the store does when something happens to its group."""

from __future__ import annotations

from collections.abc import Callable

from pyraft.host import Listener

from ..store import Store


class Events(Listener):
    """Has the watches look again when the state was replaced by the leader's."""

    def __init__(self, store: Store, leads: Callable[[], None]) -> None:
        """Call `leads` whenever this node has become the leader."""
        self._store = store
        self._leads = leads

    def leader_started(self, term: int) -> None:
        """See Listener."""
        self._leads()

    def snapshot_installed(self, index: int) -> None:
        """See Listener."""
        self._store.on_change()
