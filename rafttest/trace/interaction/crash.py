"""The trace command that crashes a node. It is pyraft's own: etcd's runner has no counterpart."""

from __future__ import annotations

from rafttest.trace.command import Command
from rafttest.trace.interaction.cluster import InteractionCluster


def restart(cluster: InteractionCluster, command: Command) -> None:
    (node_id,) = command.words()
    cluster.restart(cluster.node(node_id))
