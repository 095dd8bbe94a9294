"""The responses that `step_storage` takes, ignores and refuses."""

import pytest
from harness import acked, append, heartbeat, host, leader, log_of, voted

from pyraft import Anomalies, InvalidMessageError, InvalidReason
from raftpb import Message, MessageType
from raftpb.message import LOCAL_APPEND_THREAD, LOCAL_APPLY_THREAD


@pytest.mark.parametrize(
    ("m", "reason"),
    [
        (acked(1, 1, from_=1, to=2), InvalidReason.WRONG_DESTINATION),
        (acked(1, 1, from_=2), InvalidReason.BAD_SENDER),
        (acked(2, 1, from_=1), InvalidReason.BAD_ACK),
        (heartbeat(1, from_=1), InvalidReason.MALFORMED),
        (Message(MessageType.MsgStorageAppendResp, 1, LOCAL_APPLY_THREAD), InvalidReason.BAD_SENDER),
    ],
)
def test_a_message_that_no_storage_thread_delivers_is_refused_with_its_reason(m, reason):
    node = leader(async_storage_writes=True).raw
    before = node.export_state()
    with pytest.raises(InvalidMessageError) as refused:
        node.step_storage(m)
    assert (refused.value.reason, node.export_state()) == (reason, before)


@pytest.mark.parametrize(
    ("term", "pre", "counted"), [(3, False, 0), (4, False, 1), (3, True, 0), (4, True, 0), (5, True, 1)]
)
def test_an_own_vote_of_a_term_that_the_node_never_asked_for_is_only_counted(term, pre, counted):
    node = host(term=3, async_storage_writes=True).raw
    node.step_storage(voted(term, from_=1, pre=pre))
    assert node.status().anomalies == Anomalies(ignored_storage_answers=counted)
    assert not node.has_ready()


def test_an_entry_is_still_handed_out_for_writing_after_a_premature_response():
    node = host(async_storage_writes=True).raw
    node.step(append(1, entries=log_of([1]), commit=1))
    node.step_storage(Message(MessageType.MsgStorageAppendResp, 1, LOCAL_APPEND_THREAD, 1, 1, 1))
    ready = node.ready()
    assert (ready.entries, ready.committed_entries) == (log_of([1]), [])
