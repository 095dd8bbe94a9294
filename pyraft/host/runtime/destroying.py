"""Deletes what a node stores of a group: first its log, and then its lease promise and its snapshots."""

from __future__ import annotations

import logging
from functools import partial

from pyraft.disk.interface import GroupRecord
from pyraft.host.base.scope import Scope
from pyraft.host.errors import GroupError
from pyraft.host.log.writer import LogWriter
from pyraft.host.net.nodes import NodeTable
from pyraft.host.snapshots.store import SnapshotStore

logger = logging.getLogger(__name__)


class Destroyer:
    """Destroys the closed groups of one node."""

    def __init__(self, log: LogWriter, nodes: NodeTable, snapshots: SnapshotStore) -> None:
        self.log = log
        self.nodes = nodes
        self.snapshots = snapshots

    async def delete(self, number: int, name: str, scope: Scope) -> None:
        """Destroy a group for good. Raises GroupError if there is none, and LogError."""
        await self.log.write()  # flush: a joining node may have just queued the group's record
        record = self.log.store.groups.get(number)
        if record is None:
            raise GroupError(f"there is no group {name} here")
        await self.log.write(GroupRecord(number, name, record.founding, is_destroyed=True))
        self.nodes.set_promise(number, 0)  # A destroyed group never votes again.
        await self.log.write()  # The store frees space before a commit, and an idle node would not commit again.
        await self._remove_snapshots(record, scope)

    async def remove_leftovers(self, scope: Scope) -> None:
        """Remove the lease promises and snapshots of destroyed groups that an earlier process left behind."""
        destroyed = [record for record in self.log.store.groups.values() if record.is_destroyed]
        for record in destroyed:
            self.nodes.set_promise(record.group, 0)
        for record in destroyed:
            await self._remove_snapshots(record, scope)

    async def _remove_snapshots(self, record: GroupRecord, scope: Scope) -> None:
        try:
            await scope.run("removing snapshots", partial(self.snapshots.remove, record.group))
        except OSError as error:
            logger.warning(
                "the snapshots of the destroyed group %s cannot be deleted, and stay until the next start: %s",
                record.name,
                error,
            )
