"""Asynchronous storage writes: a Ready's disk work, as messages to the append thread and the apply thread.

The application passes each MsgStorageAppend to its log writer, and each MsgStorageApply to its state machine, in order
and without losing any. When the work is done, it delivers the message's `responses`: over the network to other nodes,
and through `RawNode.step_storage` to this node. Nothing else waits for the disk.

    MsgStorageAppend   write `snapshot`, `entries`, and HardState(term, vote, commit) unless all three are 0, in one
                       transaction; make it durable if there are responses, or its Ready has `must_sync`; deliver the
                       responses
    MsgStorageApply    apply `entries`; deliver the response

Source: etcd rawnode.go newStorageAppendMsg, newStorageAppendRespMsg, newStorageApplyMsg; thesis §10.2.1.
"""

from __future__ import annotations

from pyraft.core.rules.raft import Raft
from raftpb.enums import (
    MSG_STORAGE_APPEND,
    MSG_STORAGE_APPEND_RESP,
    MSG_STORAGE_APPLY,
    MSG_STORAGE_APPLY_RESP,
)
from raftpb.message import (
    LOCAL_APPEND_THREAD,
    LOCAL_APPLY_THREAD,
    Entry,
    HardState,
    Message,
    Snapshot,
)


def append_request(
    r: Raft, entries: list[Entry], hard_state: HardState | None, snapshot: Snapshot | None, responses: list[Message]
) -> Message | None:
    """Build the MsgStorageAppend, or return None if there is no work.

    `responses` are the messages that may be delivered only once the write is durable.
    """
    if not entries and hard_state is None and snapshot is None and not responses:
        return None
    m = Message(MSG_STORAGE_APPEND, LOCAL_APPEND_THREAD, r.id, entries=entries)
    if hard_state is not None:
        m.term = hard_state.term
        m.vote = hard_state.vote
        m.commit = hard_state.commit
    m.snapshot = snapshot
    response = append_response(r, snapshot)
    # The append thread's response goes last, so a leader's MsgAppResp to itself still finds the entries in memory.
    if response is not None:
        m.responses = [*responses, response]
    elif responses:
        m.responses = responses
    return m


def append_response(r: Raft, snapshot: Snapshot | None) -> Message | None:
    """Build the append thread's response, which confirms that `snapshot` and the log up to its current end are durable.

    The response names the last entry of the whole log and the current term, and is ignored once the term has changed.
    This avoids an ABA problem. Suppose it named only the end of its own write, and were valid in any term. Entry 5 of
    term 1 is being written, a leader of term 2 replaces it, and a leader of term 3 restores it. The response to the
    first write then arrives, and the third write looks durable while the disk holds the second. Within one term a
    replaced entry cannot come back, so a matching response does refer to the current entry.

    While any entries are unstable, every write requests this response, even a write without entries. So a response that
    was ignored after a term change is made up for by the next one.

    Returns None if nothing is waiting to become durable.
    """
    if not r.log.unstable.has_entries() and snapshot is None:
        return None
    m = Message(MSG_STORAGE_APPEND_RESP, r.id, LOCAL_APPEND_THREAD, r.term)
    if r.log.unstable.has_entries():
        m.index = r.log.last_index()
        m.log_term = r.log.last_term()
    m.snapshot = snapshot
    return m


def apply_request(r: Raft, entries: list[Entry]) -> Message:
    """Build the MsgStorageApply for `entries`. Its response has no term, since applied entries stay applied."""
    response = Message(MSG_STORAGE_APPLY_RESP, r.id, LOCAL_APPLY_THREAD, entries=entries)
    return Message(MSG_STORAGE_APPLY, LOCAL_APPLY_THREAD, r.id, entries=entries, responses=[response])


def pop_request(messages: list[Message], is_append: bool) -> Message | None:
    """Pop and return the last message if it is a MsgStorageAppend (`is_append`) or a MsgStorageApply (otherwise)."""
    if not messages:
        return None
    wanted = MSG_STORAGE_APPEND if is_append else MSG_STORAGE_APPLY
    return messages.pop() if messages[len(messages) - 1].type is wanted else None
