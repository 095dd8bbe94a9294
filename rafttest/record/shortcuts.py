"""Two shortcuts of the released cores, which in rare cases gave another output than the reference's.

Today's core takes neither in those cases. The player takes them for it, so that a release's recording replays the same.
"""

from __future__ import annotations

from pyraft import RawNode, Role
from pyraft.core.read_queue import CONTEXT_BYTES, position_of
from raftpb.enums import MSG_APP_RESP, MSG_HEARTBEAT_RESP
from raftpb.message import Message


def without_old_position(node: RawNode, m: Message) -> Message:
    """Return what both releases took `m` for: a heartbeat's answer with a confirmed position released no read."""
    if m.type is MSG_HEARTBEAT_RESP and len(m.context) == CONTEXT_BYTES:
        if 0 < position_of(m.context) <= node._raft.reads.confirmed:
            return Message(m.type, m.to, m.from_, m.term)
    return m


def skip_own_acks(node: RawNode) -> None:
    """Before `advance`, keep only a leader's last acknowledgement to itself where 1069777 did."""
    r, own = node._raft, node._builder.self_messages
    if not own or own[-1].type is not MSG_APP_RESP or own[-1].term != r.term or r.role is not Role.StateLeader:
        return
    others = [progress.match for progress in r.tracker.peers if progress.id != r.id]
    if r.tracer is None and not (others and (r.tracker.is_singleton() or max(others) > r.log.committed)):
        node._builder.self_messages = own[-1:]
