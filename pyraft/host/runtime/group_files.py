"""Tracks which groups may have files in the snapshot store, from a single listing at the host's start.

A group gets files only while it is open. So a group that had none at the start has none when it is first opened, and no
thread has to look for them.
"""

from __future__ import annotations

from contextlib import suppress

from pyraft.host.base.scope import Scope
from pyraft.host.snapshots.store import SnapshotStore, group_directories


class GroupFiles:
    """The groups that had files at the start, or were opened since."""

    def __init__(self) -> None:
        self._directories: set[str] | None = None
        """Directory names of the groups that may have files; None if the store could not be listed."""

    async def list_store(self, store: SnapshotStore, scope: Scope) -> None:
        """List the store's group directories. Call this before any group is opened."""
        with suppress(Exception):  # A custom file layer may refuse the empty path. Each group then checks for itself.
            self._directories = set(await scope.run("listing snapshots", lambda: group_directories(store)))

    def note_opening(self, group: int) -> bool:
        """Record that `group` is being opened. Return True if it may already have files."""
        if self._directories is None or str(group) in self._directories:
            return True
        self._directories.add(str(group))
        return False
