"""The store's listener for events of its Raft group."""

from __future__ import annotations

from pyraft.blocks import Clock
from pyraft.host import Host

from ..store import Store, formats, raise_format
from ..store.leases import SPARE_STEPS, STEP, STEP_SECONDS


class Events(Clock):
    """Does the leader's work, which is the format and the time of leases, and wakes the watches after a snapshot."""

    def __init__(self, host: Host, name: str, store: Store) -> None:
        super().__init__(host, name, STEP, STEP_SECONDS, lambda: bool(store.leases.by_id), SPARE_STEPS)
        self._store = store

    def leader_started(self, term: int) -> None:
        """Start the clock, and raise the store to the format that every member supports."""
        super().leader_started(term)
        if self._store.format < formats.COMMON:
            self._host.groups[self._name].submit(raise_format(self._first_format()))

    def _first_format(self) -> int:
        """Return COMMON, or for a new store the newest format of the members that have announced one."""
        status = self._host.groups[self._name].version_status()
        if status is None or not self._store.is_new:
            return formats.COMMON
        return max(formats.COMMON, min(filter(None, status.members.values()), default=0))

    def snapshot_installed(self, index: int) -> None:
        """Wake the watches, since the state was replaced."""
        self._store.on_change()
