"""The kinds of nodes that `pyraft.io` takes, and what it reads from their core."""

from __future__ import annotations

from pyraft import DrivenNode, MisuseError, NodeProxy, RawNode, Status
from pyraft.aio import Node
from raftpb import ConfState

AnyNode = RawNode | NodeProxy | DrivenNode | Node


def raw_of(node: object) -> RawNode:
    """Return the RawNode inside `node`. Raises TypeError if it is no node."""
    inner = node._node if isinstance(node, Node) else node.node if isinstance(node, DrivenNode) else node
    raw = getattr(inner, "raw", inner)
    if not isinstance(raw, RawNode):
        raise TypeError(f"node is {node!r:.60}; expected a RawNode, a DrivenNode or a pyraft.aio.Node")
    return raw


def status_of(node: AnyNode) -> Status:
    """Return the status of `node`. That may read its storage, which a recorder has to see."""
    return (node.node if isinstance(node, DrivenNode) else node).status()


def applied_of(node: AnyNode) -> tuple[int, ConfState]:
    """Return the last index that the application has applied, and the configuration at that index.

    Raises MisuseError while the application's state may be ahead of what the node knows.
    """
    if isinstance(node, DrivenNode):
        if node._is_serving:
            raise MisuseError("within a duty the state is not that of one index; make the snapshot after run()")
        return node.applied, node.conf_state
    raw = raw_of(node)
    raw.has_ready()  # raises if the node has failed, or if another call is under way
    r = raw._raft
    if raw._builder.awaits_advance or r.log.applying > r.log.applied:
        raise MisuseError(
            "the node does not know yet what was applied; make the snapshot after advance(), or with asynchronous "
            "writes after the responses of all MsgStorageApply"
        )
    # The node uses the configuration of a received snapshot before the application has restored it.
    return r.log.applied, (r.tracker.config if r.applied_config is None else r.applied_config).conf_state()


def storage_of(node: AnyNode) -> object:
    """Return the Storage that `node` reads, unless that is a MemoryStorage."""
    return getattr(raw_of(node)._raft.log.reader, "_storage", None)


def uses_leases(raw: RawNode) -> bool:
    """Tell whether `raw` serves reads by a lease."""
    return raw._raft.lease_based


def has_failed(raw: RawNode) -> bool:
    """Tell whether `raw` has stopped for good."""
    return raw._guard.failure is not None
