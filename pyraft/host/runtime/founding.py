"""Founding: which nodes begin a group together, as each of them finds out for itself."""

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
    """Return the founders of a group whose log is empty; None if this node is not among them.

    If there is a `record` already, this node founds the group only if it began to: the process ended in between. Raises
    GroupError if this node cannot found it yet.
    """
    cluster = nodes.identity.cluster_id
    if record is not None and record.founding == founding_number(cluster, name, [nodes.me.id]):
        return [nodes.me.id]  # also by `found_alone`, which its caller does not repeat
    if nodes.me.id not in founders:
        return None
    if not cluster:  # the others would found another group
        raise GroupError(f"group {name}: no member has admitted this node to the cluster yet")
    if record is not None and record.founding != founding_number(cluster, name, founders):
        return None
    for id in filter(nodes.is_removed, founders):  # from other groups
        nodes.add(id)
    known = {node.id for node in nodes if node.address} | {nodes.me.id}
    if unknown := sorted({*founders} - known):
        raise GroupError(
            f"group {name}: the address of node {unknown[0]} is not known here; it has to join the cluster first"
        )
    return founders


async def found_alone(nodes: NodeTable, groups: Mapping[int, Driver], log: LogWriter) -> bool:
    """Make a joiner that nobody has let in the only founder of a cluster, and of its open `groups`. Return False if a
    member was quicker, or the disk has failed.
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
    # With the directory, so that a node that founds again under its old id does not found the same cluster.
    founded = cluster_id(f"{nodes.identity.cluster}\n{me.directory}", {me.id: me.address})
    try:
        await nodes.enter(founded, write)
    except PeerRefusedError:
        return False
    return nodes.identity.cluster_id == founded
