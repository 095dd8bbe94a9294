"""GroupFiles: which groups may have files in the snapshot store. One listing at the host's start tells it for all.

A group gets files only while it is open. So one that had none at the start has none at its first opening, and no thread
has to look for them.
"""

from __future__ import annotations

from contextlib import suppress

from pyraft.host.base.scope import Scope
from pyraft.host.snapshots.store import SnapshotStore, group_directories


class GroupFiles:
    """The groups that had files at the start, or were opened since."""

    def __init__(self) -> None:
        self._directories: set[str] | None = None
        """None if the store was not listed."""

    async def list_store(self, store: SnapshotStore, scope: Scope) -> None:
        """Look at the store, before any group is opened."""
        with suppress(Exception):  # Custom files may refuse the empty path. Each group then looks for itself.
            self._directories = set(await scope.run("listing snapshots", lambda: group_directories(store)))

    def note_opening(self, group: int) -> bool:
        """Take note that a group is being opened. Return True if it may have files from before."""
        if self._directories is None or str(group) in self._directories:
            return True
        self._directories.add(str(group))
        return False
