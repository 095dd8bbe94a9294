"""Leadership transfer to a chosen voter.

The leader brings the target up to date, then tells it to campaign at once (MsgTimeoutNow). That election ignores
leases. Meanwhile proposals are dropped. The transfer is aborted after an election timeout, on any change of role, and
when the target stops being a voter.

Source: thesis §3.10; etcd raft.go stepLeader MsgTransferLeader, sendTimeoutNow, abortLeaderTransfer.
"""

from __future__ import annotations

from pyraft.core.rules import replication
from pyraft.core.rules.raft import Raft
from pyraft.core.tracker.progress import Progress
from pyraft.core.types import NONE_ID, TransferRefusal, u64
from raftpb.enums import MSG_TIMEOUT_NOW, MSG_TRANSFER_LEADER
from raftpb.message import Message


def start(r: Raft, target: u64) -> TransferRefusal | None:
    """Start transferring leadership to `target`, or return why not.

    If `target` is a voter, a transfer in progress to another node is aborted, even if `target` is this leader itself.
    """
    progress = r.tracker.find(target)
    if progress is None:
        return TransferRefusal.UNKNOWN
    if progress.is_learner:
        return TransferRefusal.LEARNER
    if r.lead_transferee == target:
        return TransferRefusal.IN_PROGRESS
    r.lead_transferee = NONE_ID
    if target == r.id:
        return TransferRefusal.SELF
    r.logger.info("%x: transfers leadership of term %d to %x", r.id, r.term, target)
    r.election_elapsed = 0
    r.lead_transferee = target
    if progress.match == r.log.last_index():
        _send_timeout_now(r, target)
    else:
        replication.maybe_send_append(r, progress, True)
    return None


def forward_request(r: Raft, target: u64) -> TransferRefusal | None:
    """Forward a follower's transfer request to the leader. The follower does not learn the outcome."""
    if r.leader == NONE_ID:
        return TransferRefusal.NO_LEADER
    r.send(Message(MSG_TRANSFER_LEADER, r.leader, target))
    return None


def finish(r: Raft, progress: Progress) -> None:
    """Send MsgTimeoutNow to the transfer's target if it has the whole log.

    This is called when the target's acknowledgement raises `match` or ends Probe. The message may be lost, or arrive
    before the target has applied a membership change. So `Config.retry_transfer` repeats it on the target's heartbeat
    responses.
    """
    if progress.match == r.log.last_index():
        _send_timeout_now(r, progress.id)


def _send_timeout_now(r: Raft, target: u64) -> None:
    r.send(Message(MSG_TIMEOUT_NOW, target))
    r.lease.is_transferred = True
