"""Decides, on each node independently, whether it bootstraps a group, and when it may win the group's first election.

An empty directory does not prove that a group is new: the volume may not be mounted. But a node that has the group's
data knows the directories of the other initial members, and refuses an emptied one in the handshake. So a node that has
nothing of a group wins no election before the table of nodes has the directory of each voter. It still votes for, and
follows, a node that has data.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Coroutine, Mapping

from pyraft.disk.identity import cluster_id, founding_number
from pyraft.disk.interface import Admission, GroupRecord
from pyraft.host.base.announcements import BEHIND, Announcements
from pyraft.host.errors import GroupError
from pyraft.host.log.writer import LogWriter
from pyraft.host.membership import list_ids
from pyraft.host.net.nodes import NodeTable
from pyraft.host.net.transport import Transport
from pyraft.host.replica.driver import Driver
from pyraft.host.runtime.cluster_conflicts import ClusterConflicts
from pyraft.net.refusal import PeerRefusedError


class NewGroups:
    """Looks for evidence that the groups of which this node has nothing are new."""

    def __init__(
        self,
        nodes: NodeTable,
        groups: Mapping[int, Driver],
        announcements: Announcements,
        transport: Transport,
        cluster_conflicts: ClusterConflicts,
        spawn: Callable[[Coroutine[None, None, None]], object],
        retry_seconds: float,
    ) -> None:
        """Watch the open `groups`. While one waits for a voter, ask other nodes about it every `retry_seconds`."""
        self._nodes = nodes
        self._groups = groups
        self._announcements = announcements
        self._transport = transport
        self._cluster_conflicts = cluster_conflicts
        self._spawn = spawn
        self._retry_seconds = retry_seconds
        self._removed: set[int] = set()
        """The nodes that a group here has removed. That group shows that this directory was not emptied."""
        self._not_founded: set[int] = set()
        """The groups that this node was told to bootstrap, and has not."""
        self._is_asking = False

    def founders(
        self, group: int, name: str, wanted: Collection[int], record: GroupRecord | None
    ) -> Collection[int] | None:
        """Like `founders_here`, but return None for a new group that a connected node already serves."""
        exists = record is None and self.server_of(group)
        founders = founders_here(name, () if exists else wanted, record, self._nodes)
        if founders is None and self._nodes.me.id in wanted:
            self._not_founded.add(group)
        else:
            self._not_founded.discard(group)
        return founders

    def server_of(self, group: int) -> int:
        """Return a connected node which announces that it keeps up with a leader of `group`; 0 if there is none."""
        healthy = (id for id, levels in self._announcements.of_all(group).items() if BEHIND not in levels)
        return min(filter(self._transport.hears, healthy), default=0)

    def why_waiting(self, group: Driver) -> str:
        """Return why this node, which has nothing of `group`, must not become its leader; empty if it may."""
        if absent := self._absent_voters(group):
            remedy = self._cluster_conflicts.problem or (
                "If the group has run before, mount this node's volume. If it is new, start all its initial members "
                "once, or remove from the cluster those that will not come"
            )
            return f"this node has no data of the group, and has never met its initial member, node {absent}. {remedy}"
        if group.id in group.members.voters and (server := self.server_of(group.group)):
            return (
                f"node {server} already serves a group of this name, so this node waits for that group's leader. Only "
                "its initial members may bootstrap it; the others must pass founders=[] from their first call. If this "
                "node is not one of them, it cannot join any more: destroy the group here, and add another node"
            )
        if group.group in self._not_founded and not group.members.ids:
            return (
                "this node is not a member of the group yet, and has not bootstrapped it, because a group of this name "
                "was there first. Unless this node is an initial member of that group, a member has to add it. A "
                "separate group needs another name"
            )
        return ""

    def note_members(self, group: Driver) -> None:
        """Record that `group` was opened, or that its members have changed."""
        self._removed |= group.members.removed
        if not self._is_asking and self._waits_for_voter(group):
            self._is_asking = True
            self._spawn(self._ask_around())

    def _absent_voters(self, group: Driver) -> str:
        """List the voters whose directory is unknown. A restored, recovered or converted directory waits for none."""
        if self._nodes.replaces_a_cluster:
            return ""
        known = {id: self._nodes.get(id, even_removed=True) for id in group.members.voters - self._removed}
        return list_ids(id for id, node in known.items() if node is None or not node.directory)

    def _waits_for_voter(self, group: Driver) -> bool:
        return bool(group.elections.is_first and self._absent_voters(group))

    async def _ask_around(self) -> None:
        """Keep asking the nodes in `join` or `founders`, which may have met a voter that is down."""
        await asyncio.sleep(self._retry_seconds)
        while any(map(self._waits_for_voter, self._groups.values())):
            await self._transport.find_refusals()  # A node that does not refuse this one sends its table.
            await asyncio.sleep(self._retry_seconds)
        self._is_asking = False


def founders_here(
    name: str, founders: Collection[int], record: GroupRecord | None, nodes: NodeTable
) -> Collection[int] | None:
    """Return the initial members of a group whose log is empty, or None if this node is not one of them.

    If a `record` of the group exists, this node bootstraps it only to finish an interrupted bootstrap. Raises
    GroupError if this node cannot bootstrap it yet.
    """
    cluster = nodes.identity.cluster_id
    if record is not None and record.founding == founding_number(cluster, name, [nodes.me.id]):
        return [nodes.me.id]  # also resumes `found_alone`, which is not called again
    if nodes.me.id not in founders:
        return None
    if not cluster:  # without the cluster id, its founding id would differ from the others'
        raise GroupError(f"group {name}: no member has admitted this node to the cluster yet")
    if record is not None and record.founding != founding_number(cluster, name, founders):
        return None
    for id in filter(nodes.is_removed, founders):  # they were removed from other groups
        nodes.add(id)
    known = {node.id for node in nodes if node.address} | {nodes.me.id}
    if unknown := sorted({*founders} - known):
        raise GroupError(
            f"group {name}: the address of node {unknown[0]} is not known here; it has to join the cluster first"
        )
    return founders


async def found_alone(nodes: NodeTable, groups: Mapping[int, Driver], log: LogWriter) -> bool:
    """Bootstrap a cluster and its open `groups` with this node, which no member has admitted, as the only member.

    Returns False if a member admitted it first, or if the disk failed.
    """
    me = nodes.me

    async def write(cluster: str) -> None:
        waiting = list(groups.values())
        records = [GroupRecord(one.group, one.name, founding_number(cluster, one.name, [me.id])) for one in waiting]
        await log.write(Admission(cluster), *records)  # one transaction
        for group in waiting:
            if not group.life.reason:
                group.found([me.id])
                group.wake()

    if nodes.identity.cluster_id:
        return False
    # Include the directory id, so that a node that bootstraps again under its old id creates a different cluster.
    founded = cluster_id(f"{nodes.identity.cluster}\n{me.directory}", {me.id: me.address})
    try:
        await nodes.enter(founded, write)
    except PeerRefusedError:
        return False
    return nodes.identity.cluster_id == founded
