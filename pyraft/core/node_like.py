"""Protocols for objects that stand in for a RawNode: NodeLike for an application's own loop, NodeProxy for a
ReadyLoop.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from pyraft.core.bootstrap import Peer
from pyraft.core.core_state import CoreState
from pyraft.core.rawnode import RawNode
from pyraft.core.ready import Ready
from pyraft.core.status import BasicStatus, Status
from pyraft.core.types import CampaignRefusal, SnapshotStatus, TransferRefusal
from raftpb.confchange import AnyConfChange
from raftpb.message import ConfState, Message


class NodeLike(Protocol):
    """The interface shared by `RawNode` and its substitutes, such as `rafttest.record.RecordingNode`."""

    def has_ready(self) -> bool:
        """Return True if the node has work for you, which you then fetch with `ready`.

        Aborted reads and refused membership changes do not count as work by themselves. They are included in the next
        Ready.
        """
        ...

    def ready(self) -> Ready:
        """Return the next batch of work.

        First persist its snapshot, entries and hard state in one transaction. Then send its messages, and apply its
        snapshot and committed entries. Finally, call `advance`.

        Raises:
            MisuseError: You have not called `advance` for the previous Ready. This does not apply with
                `Config.async_storage_writes`.
        """
        ...

    def advance(self) -> None:
        """Tell the node that you have persisted, sent and applied everything in the last Ready.

        Raises:
            MisuseError: No Ready is waiting to be confirmed, or `Config.async_storage_writes` is set. Or you have not
                saved the Ready, or not passed its membership changes to `apply_conf_change`.
        """
        ...

    def tick(self, count: int = 1) -> None:
        """Advance the node's clock, which drives heartbeats and elections. Call it regularly, usually every 100 ms.

        Args:
            count: The number of ticks that have passed. It is capped at `Config.election_tick`, so that a long pause
                does not cause several elections.

        Raises:
            ValueError: `count` is negative.
            TypeError: `count` is not an integer.
        """
        ...

    def step(self, m: Message) -> None:
        """Process a message from another node.

        Args:
            m: The message. Do not modify it afterwards.

        Raises:
            StepError: No node of this group could have sent the message, or it forwards a proposal that this node has
                dropped. The node is unchanged, so you can ignore the message.
        """
        ...

    def step_storage(self, m: Message) -> None:
        """Process a response from one of your storage threads, when `Config.async_storage_writes` is set.

        Never pass a message from the network to this method. Another node could then make this node believe that data
        is on its disk when it is not.

        Args:
            m: A message for this node from the `responses` of a completed `MsgStorageAppend` or `MsgStorageApply`.

        Raises:
            StepError: `m` is not such a response. The node is unchanged.
            MisuseError: `Config.async_storage_writes` is not set, or `m` confirms a write that you have not saved, or
                membership changes that you have not passed to `apply_conf_change`.
        """
        ...

    def propose(self, data: bytes | bytearray | memoryview) -> None:
        """Ask the cluster to append a command to the log. A follower forwards the proposal to the leader.

        The proposal can still be lost after this call returns. It has succeeded only when it appears in
        `Ready.committed_entries`.

        Args:
            data: The command, in an encoding of your choice.

        Raises:
            ProposalDroppedError: The proposal was rejected, for example because there is no leader. It will never enter
                the log, so you can safely try again.
            TypeError: `data` is not a bytes-like object.
        """
        ...

    def propose_conf_change(self, change: AnyConfChange | None) -> None:
        """Propose a membership change.

        If the leader cannot accept the change, it appends an empty entry instead, and reports the reason in its
        `Ready.refused_conf_changes`.

        Args:
            change: A `ConfChange` for one node, or a `ConfChangeV2` for several. To end a joint configuration, pass
                None or an empty `ConfChangeV2`.

        Raises:
            ProposalDroppedError: The proposal was rejected, and will never enter the log.
            ConfChangeError: An id is outside the range [0, 2^63).
            TypeError: `change` is not a membership change, or one of its fields has the wrong type.
        """
        ...

    def apply_conf_change(self, change: AnyConfChange | None) -> ConfState:
        """Make a committed membership change take effect on this node. Call it when you apply the change's entry.

        If your application rejects the change, pass `ConfChange(node_id=0)` in its place, on every node.
        Never reject the end of a joint configuration, which the leader would propose again without end.

        If a snapshot has arrived but is not on disk yet, the node keeps using the snapshot's configuration. This call
        still returns the configuration that results from your entry.

        Args:
            change: The change, as returned by `raftpb.decode_change`.

        Returns:
            The members after the change. Keep them with the entry's index, because you need both to make a snapshot or
                to restart with `Config.applied`.

        Raises:
            ConfChangeError: The change is impossible. The configuration is unchanged, so skip the entry. Only a leader
                that does not validate changes can commit such an entry.
            TypeError: `change` has the wrong type.
        """
        ...

    def read_index(self, context: bytes) -> None:
        """Start a linearizable read, which sees every write that completed before it.

        A later Ready has an item in `read_states` with your context and a log index. Serve the read once you have
        applied the log up to that index. Use a timeout, because a follower forwards the request to the leader, and the
        request or its answer may be lost.

        Args:
            context: Bytes that identify this read. Never reuse them, not even after a restart. Otherwise a late answer
                to an earlier read could make this read stale.

        Raises:
            ReadDroppedError: This node rejected the request, for example because there is no leader.
            TypeError: `context` is not bytes.
            ValueError: `context` is empty or longer than 256 bytes.
        """
        ...

    def campaign(self) -> CampaignRefusal | None:
        """Start an election now, without waiting for the election timeout.

        Returns:
            None if the election has started, or else the reason why it has not.
        """
        ...

    def transfer_leader(self, target: int) -> TransferRefusal | None:
        """Start to move leadership to another node. A follower forwards the request to the leader.

        The leader abandons the transfer if it has not succeeded within one election timeout.

        Args:
            target: The id of the voter that should become leader.

        Returns:
            None if the transfer was started or forwarded, or else the reason why it was not.

        Raises:
            TypeError: `target` is not an integer.
        """
        ...

    def forget_leader(self) -> None:
        """Make a follower forget its leader, so that it can vote at once. Use it if the application knows that the
        leader is dead. Does nothing on other nodes.

        Raises MisuseError with lease-based reads: they are only correct if followers refuse to vote for a time.
        """
        ...

    def report_unreachable(self, id: int) -> None:
        """Tell the node that a message could not be delivered. Only a leader acts on this report.

        Args:
            id: The id of the node that the message was addressed to.
        """
        ...

    def report_snapshot(self, id: int, status: SnapshotStatus) -> None:
        """Tell the node whether a snapshot was delivered. Only a leader acts on this report.

        Call it for every `MsgSnap`. Otherwise the leader may never send entries to that follower again.

        Args:
            id: The id of the follower.
            status: `SnapshotFinish` if the snapshot was delivered, or `SnapshotFailure` if it was not.
        """
        ...

    def bootstrap(self, peers: Sequence[Peer]) -> None:
        """Create a new cluster. Call it on each initial member at its first start, before any other method.

        Args:
            peers: All initial members. The list must be the same on each of them.

        Raises:
            MisuseError: The list lacks this node, a peer is invalid or listed twice, or the storage is not empty.
            TypeError: An item of the list is not a `Peer`.
        """
        ...

    def status(self) -> Status:
        """Return a copy of the node's complete status, including the members and, on a leader, their progress.

        This method never raises, even after the node has failed.
        """
        ...

    def basic_status(self) -> BasicStatus:
        """Return the part of the status that is cheap to compute, such as the leader, the term and the applied index.

        This method never raises.
        """
        ...

    def export_state(self) -> CoreState:
        """Return a copy of the node's complete state, from which `RawNode.from_state` can recreate the node."""
        ...


class NodeProxy(NodeLike, Protocol):
    """A NodeLike that forwards each call to a RawNode."""

    @property
    def raw(self) -> RawNode:
        """The innermost RawNode, which receives the calls."""
        ...
