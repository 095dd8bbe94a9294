"""Stops this node in the groups that a member has recovered without it, so that they have only one history.

    all groups    the member refuses this node's handshake with RECOVERED. Its groups are suspended here.
    one group     it sends a recovery note. That group is suspended here, and this node counts as removed from it.

Either leaves a mark in the table of nodes, until `pyraft readmit` or this node's own recovery. The mark of all groups
also ends when the member accepts this node: then only a copy of its directory was recovered, as in a drill.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from contextlib import suppress

from pyraft.disk.interface import NodesRecord, Write
from pyraft.host.base.lifecycle import Phase
from pyraft.host.errors import LogError
from pyraft.host.log.writer import LogWriter
from pyraft.host.net.nodes import NodeTable
from pyraft.host.net.recovery_records import ALL_GROUPS, explain_mark
from pyraft.host.replica.driver import Driver
from pyraft.net.refusal import Refusal

logger = logging.getLogger(__name__)


class Recoveries:
    """Keeps the marks of other nodes' recoveries, and decides which of the running `groups` they stop."""

    def __init__(
        self, nodes: NodeTable, groups: Mapping[int, Driver], log: LogWriter, changed: Callable[[Driver], None]
    ) -> None:
        """Call `changed(group)` when `review` may have another result for that group."""
        self._nodes = nodes
        self._groups = groups
        self._log = log
        self._changed = changed
        self._reported: set[tuple[int, int]] = set()
        """The marks that have stopped a group in this process."""
        self._is_sync_due = False

    def note_verdict(self, id: int, refusal: Refusal | None) -> None:
        """Record that node `id` refused this node, or accepted it if `refusal` is None."""
        if refusal is Refusal.RECOVERED:
            self.note_recovery(ALL_GROUPS, id)
        elif refusal is None and self._nodes.unmark(id, ALL_GROUPS):
            self._reported.discard((id, ALL_GROUPS))
            logger.warning("node %d accepts this node again, so only a copy of its directory was recovered", id)
            self._tell(ALL_GROUPS)

    def note_recovery(self, group: int, id: int) -> None:
        """Record that node `id` has recovered the group with this number, which need not be open here."""
        if self._nodes.mark(id, group):
            self._tell(group)

    def review(self, group: Driver) -> str:
        """Return why this node must not vote or serve in `group`, or "". Remove it, if that group was recovered."""
        marks, me = self._nodes.marks, self._nodes.me.id
        if not marks:
            return ""
        if group.life.phase is not Phase.SERVING:  # The members are not known until the log is replayed.
            id = marks.stopping(group.group, None)
            return explain_mark(me, id) if id else ""
        members = group.members.ids
        for former in marks.of(group.group) - members if members else ():
            self._nodes.unmark(former, group.group)
        by_name = min(marks.of(group.group) & members, default=0)
        id = by_name or marks.stopping(group.group, members)
        if not id:
            return ""
        reason = explain_mark(me, id)
        if (mark := (id, group.group if by_name else ALL_GROUPS)) not in self._reported:
            self._reported.add(mark)
            logger.error("group %s: %s", group.name, reason)
            self._sync_soon()
        if by_name:
            group.membership.note_removal()
        return reason

    def _tell(self, number: int) -> None:
        for one in list(self._groups) if number == ALL_GROUPS else [number]:
            if (group := self._groups.get(one)) is not None:
                self._changed(group)
                group.wake()

    def _sync_soon(self) -> None:
        """Make the marks survive a power failure. Those that arrive together share one write."""
        if not self._is_sync_due:
            self._is_sync_due = True
            asyncio.get_running_loop().call_soon(self._sync)

    def _sync(self) -> None:
        self._is_sync_due = False
        if group := next(iter(self._groups), 0):
            with suppress(LogError):  # The host has failed, and reports that.
                # A table of nodes is never synced by itself, but an empty write of a group is.
                self._log.submit((NodesRecord(self._nodes.encode()), Write(group)), lambda _: None)
