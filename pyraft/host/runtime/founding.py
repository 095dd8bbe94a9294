"""Decides, on each node independently, whether it bootstraps a group and with which initial members."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from pyraft.host.errors import GroupError
from pyraft.host.identity import cluster_id, founding_number
from pyraft.host.log.interface import Admission, GroupRecord
from pyraft.host.log.writer import LogWriter
from pyraft.host.net.nodes import NodeTable, PeerRefusedError
from pyraft.host.replica.driver import Driver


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
