"""Trace commands that only print node state.

Source: etcd rafttest/interaction_env_handler_raft_log.go, ..._raftstate.go, ..._status.go.
"""

from __future__ import annotations

from pyraft.core.describe import describe_entries
from pyraft.core.types import NO_LIMIT
from rafttest.trace.command import Command
from rafttest.trace.interaction.cluster import InteractionCluster
from rafttest.trace.interaction.node import InteractionNode


def raft_log(cluster: InteractionCluster, command: Command) -> None:
    (node_id,) = command.words()
    show_log(cluster, cluster.node(node_id))


def show_log(cluster: InteractionCluster, node: InteractionNode) -> None:
    """Print the entries in the node's storage, one per line."""
    first, last = node.storage.first_index(), node.storage.last_index()
    if last < first:
        cluster.output.write(f"log is empty: first index={first}, last index={last}")
    else:
        cluster.output.write(describe_entries(node.storage.entries(first, last + 1, NO_LIMIT)))


def raft_state(cluster: InteractionCluster, _command: Command) -> None:
    """Print each node's role, term and leader."""
    for node in cluster.nodes:
        status = node.raw.status()
        place = "Voter" if status.config.is_voter(node.id) else "Non-Voter"
        cluster.output.write(
            f"{node.id}: {status.soft_state.role} ({place}) "
            f"Term:{status.hard_state.term} Lead:{status.soft_state.leader}\n"
        )


def status(cluster: InteractionCluster, command: Command) -> None:
    """Print the leader's Progress for every member, including itself, one per line."""
    (node_id,) = command.words()
    for peer, progress in cluster.node(node_id).raw.status().progress.items():
        cluster.output.write(f"{peer}: {progress}\n")
