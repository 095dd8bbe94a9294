"""Founding: which nodes begin a group together, as each of them finds out for itself."""

from __future__ import annotations

from collections.abc import Collection

from pyraft.host.errors import GroupError
from pyraft.host.identity import founding_number
from pyraft.host.log.interface import GroupRecord
from pyraft.host.net.nodes import NodeTable


def founders_here(
    name: str, founders: Collection[int], record: GroupRecord | None, nodes: NodeTable
) -> Collection[int] | None:
    """Return the founders of a group whose log is empty; None if this node is not among them.

    If there is a `record` already, this node founds the group only if it began to: the process ended in between. Raises
    GroupError if this node cannot found it yet.
    """
    if nodes.me.id not in founders:
        return None
    cluster = nodes.identity.cluster_id
    if not cluster:  # the others would found another group
        raise GroupError(f"group {name}: no member has let this node into the cluster yet")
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
