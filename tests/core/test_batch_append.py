"""`batch_append`: proposals between two Readys reach a follower in one message, within the size limits."""

from __future__ import annotations

from typing import Any

import pytest
from harness import Host, acked, beat_back, follow, leader
from hypothesis import given
from hypothesis import strategies as st

from pyraft import ConfigError, ProgressState, TraceEvent
from pyraft.core.config import Config
from pyraft.core.memory_storage import MemoryStorage
from raftpb.codec import encode_message
from raftpb.enums import MSG_APP, MSG_READ_INDEX, MSG_READ_INDEX_RESP
from raftpb.message import Entry, Message


def node_that_batches(**knobs: Any) -> Host:
    node = leader(voters=(1, 2, 3), batch_append=True, lazy_appends=False, **knobs)
    follow(node, 2, 3)
    return node


def sent(messages: list[Message], to: int = 2) -> list[tuple[int, list[int], int]]:
    """(previous index, indexes of the entries, commit) of each MsgApp to `to`."""
    return [(m.index, [e.index for e in m.entries], m.commit) for m in messages if m.type is MSG_APP and m.to == to]


def test_proposals_between_two_readys_share_a_message() -> None:
    node = node_that_batches()
    for data in (b"a", b"b", b"c"):
        node.raw.propose(data)
    messages = node.raw.ready().messages
    assert sent(messages, 2) == sent(messages, 3) == [(1, [2, 3, 4], 1)]
    assert node.progress(2).next == 5
    assert node.progress(2).inflights.entries() == [(4, 3)]


def test_without_batching_each_proposal_gets_its_own_message() -> None:
    node = leader(voters=(1, 2, 3), lazy_appends=False)
    follow(node, 2, 3)
    node.raw.propose(b"a")
    node.raw.propose(b"b")
    assert sent(node.raw.ready().messages) == [(1, [2], 1), (2, [3], 1)]


def test_an_append_already_returned_in_a_ready_is_not_extended() -> None:
    node = node_that_batches()
    node.raw.propose(b"a")
    first = node.begin()
    node.raw.propose(b"b")
    assert sent(first.messages) == [(1, [2], 1)]
    node.finish()
    assert sent(node.raw.ready().messages) == [(2, [3], 1)]


def test_a_heartbeat_between_proposals_ends_the_batch() -> None:
    """A leader has queued an append and then a heartbeat for a follower. Merging a later proposal into that append
    would move the proposal ahead of the heartbeat, so it gets a new append.
    """
    node = node_that_batches()
    node.raw.propose(b"a")
    node.raw.tick()
    node.raw.propose(b"b")
    assert sent(node.raw.ready().messages) == [(1, [2], 1), (2, [3], 1)]


@pytest.mark.parametrize(
    ("limit", "expected"),
    [
        pytest.param(0, [[2], [3], [4]], id="one entry a message"),
        pytest.param(64, [[2], [3], [4]], id="no room for two"),
        pytest.param(100, [[2, 3], [4]], id="room for two"),
        pytest.param(1 << 20, [[2, 3, 4]], id="room for all"),
    ],
)
def test_batching_respects_max_size_per_msg(limit: int, expected: list[list[int]]) -> None:
    node = node_that_batches(max_size_per_msg=limit, max_committed_size_per_ready=1 << 20)
    for _ in range(3):
        node.raw.propose(b"x" * 10)
    assert [entries for _, entries, _ in sent(node.raw.ready().messages)] == expected


def test_batching_respects_max_inflight_bytes() -> None:
    node = node_that_batches(max_size_per_msg=100, max_inflight_bytes=100)
    for _ in range(8):
        node.raw.propose(b"x" * 20)
    assert node.progress(2).inflights.size_bytes() == 100
    assert node.progress(2).is_paused()


def test_proposals_send_no_append_while_a_probe_is_unanswered() -> None:
    node = leader(voters=(1, 2, 3), batch_append=True, lazy_appends=False)
    node.raw.propose(b"a")
    node.raw.propose(b"b")
    assert not sent(node.raw.ready().messages), "the empty entry of the term is under way"


def _probed_and_answered(**knobs: Any) -> Host:
    """A leader with an append to 2 that was made in Probe and has not left, while 2 is in Replicate by now."""
    node = leader(voters=(1, 2, 3), batch_append=True, lazy_appends=False, **knobs)
    follow(node, 3)
    for data in (b"a", b"b", b"c"):
        node.raw.propose(data)
    node.settle()
    node.step(acked(node.last, node.term, from_=3))
    node.raw.step(beat_back(node.term))
    node.raw.step(acked(node.last, node.term))
    assert node.progress(2).state is ProgressState.StateReplicate
    return node


def test_a_proposal_is_not_batched_into_an_append_queued_in_probe_state() -> None:
    """A leader queues an append for a follower in probe state, where appends do not count against the inflight limits.
    Before that append is sent, an ack moves the follower to replicate state, and a new proposal arrives. The proposal
    must get an append of its own, so that its bytes count as inflight.
    """
    node = _probed_and_answered()
    last = node.last
    node.raw.propose(b"next")
    assert node.progress(2).inflights.entries() == [(last + 1, 4)]
    node.settle()


@pytest.mark.parametrize("rounds", [1, 5])
def test_batching_after_a_probe_does_not_leak_inflight_bytes(rounds: int) -> None:
    """A leader that batches appends must count no inflight bytes once a follower has acknowledged everything. Leftover
    bytes would add up to `max_inflight_bytes`, and the follower would get no more entries.
    """
    node = node_that_batches(max_size_per_msg=4096, max_inflight_bytes=8192)
    for _ in range(rounds):
        for _ in range(3):
            node.raw.propose(bytes(1000))
        node.settle()
        node.step(acked(node.last, node.term, from_=3))
        node.raw.report_unreachable(2)
        node.step(beat_back(node.term))  # an append in Probe leaves
        node.raw.step(beat_back(node.term))  # another one waits
        node.raw.step(acked(node.last, node.term))
        for _ in range(3):
            node.raw.propose(bytes(1000))
        for m in node.settle():
            assert m.type is not MSG_APP or m.to != 2 or len(encode_message(m)) < 4096
        node.step(acked(node.last, node.term), acked(node.last, node.term, from_=3))
        assert (node.progress(2).inflights.count(), node.progress(2).inflights.size_bytes()) == (0, 0)


@given(sizes=st.lists(st.integers(1, 60), min_size=1, max_size=30), limit=st.integers(0, 300))
def test_followers_get_the_same_entries_with_and_without_batching(sizes: list[int], limit: int) -> None:
    got = []
    for batching in (False, True):
        node = leader(
            voters=(1, 2, 3),
            batch_append=batching,
            lazy_appends=False,
            max_size_per_msg=limit,
            max_committed_size_per_ready=1 << 20,
        )
        follow(node, 2, 3)
        for size in sizes:
            node.raw.propose(b"x" * size)
        messages = [m for m in node.raw.ready().messages if m.type is MSG_APP and m.to == 2]
        for m in messages:
            assert len(m.entries) == 1 or sum(e.encoded_size() for e in m.entries) <= limit
            assert [e.index for e in m.entries] == list(range(m.index + 1, m.index + 1 + len(m.entries)))
        got.append([(e.term, e.index, e.data) for m in messages for e in m.entries])
        assert node.progress(2).inflights.size_bytes() == sum(sizes)
    assert got[0] == got[1]


class _Tracing:
    def trace_event(self, event: TraceEvent) -> None:
        """Nobody listens."""


def test_config_refuses_batch_append_with_a_trace_logger() -> None:
    with pytest.raises(ConfigError, match="batch_append"):
        Config(id=1, storage=MemoryStorage(), batch_append=True, lazy_appends=False, trace_logger=_Tracing())
    assert Config(id=1, storage=MemoryStorage(), batch_append=True, trace_logger=_Tracing()).lazy_appends


def with_entry_2_in_flight(**knobs: Any) -> Host:
    node = node_that_batches(**knobs)
    node.raw.propose(b"a")
    node.settle()
    return node


def test_a_proposal_is_not_batched_into_the_append_for_another_follower() -> None:
    node = with_entry_2_in_flight()
    node.raw.report_unreachable(2)
    node.raw.step(beat_back(1))
    node.raw.propose(b"b")
    messages = node.settle()
    assert (sent(messages, 2), sent(messages, 3)) == ([(1, [2], 1)], [(2, [3], 1)])


def test_a_proposal_is_not_batched_into_the_answer_to_a_read() -> None:
    node = with_entry_2_in_flight()
    beat, _ = node.step(Message(MSG_READ_INDEX, 1, 2, entries=[Entry(data=b"read")]))
    node.raw.step(beat_back(1, beat.context, from_=3))
    node.raw.propose(b"b")
    assert [(m.type, [e.data for e in m.entries]) for m in node.settle() if m.to == 2] == [
        (MSG_READ_INDEX_RESP, [b"read"]),
        (MSG_APP, [b"b"]),
    ]


def test_an_empty_append_is_merged_with_neither_of_its_neighbours() -> None:
    node = with_entry_2_in_flight()
    node.raw.propose(b"b")
    node.raw.step(acked(2, 1, from_=3))
    node.raw.propose(b"c")
    assert sent(node.settle()) == [(2, [3], 1), (3, [], 2), (3, [4], 2)]


def test_an_extended_append_carries_the_newest_commit_index() -> None:
    node = with_entry_2_in_flight(skip_bcast_commit=True)
    node.raw.propose(b"b")
    node.raw.step(acked(2, 1, from_=3))
    node.raw.propose(b"c")
    assert sent(node.settle()) == [(2, [3, 4], 2)]
    assert node.progress(2).sent_commit == 2


def test_an_ack_that_opens_the_window_extends_the_queued_append_and_sends_the_rest() -> None:
    node = with_entry_2_in_flight(max_inflight_msgs=2, max_size_per_msg=100)
    follow(node, 3)
    for data in (b"b", b"c", bytes(100)):
        node.raw.propose(data)
    assert sent(node.step(acked(2, 1))) == [(2, [3, 4], 2), (4, [5], 2)]


@pytest.mark.parametrize(("limit", "expected"), [(79, [[2], [3]]), (80, [[2, 3]])])
def test_a_batch_may_reach_max_size_per_msg_counting_30_bytes_of_overhead_an_entry(
    limit: int, expected: list[list[int]]
) -> None:
    node = node_that_batches(max_size_per_msg=limit)
    node.raw.propose(bytes(10))
    node.raw.propose(bytes(10))
    assert [entries for _, entries, _ in sent(node.settle())] == expected


def test_a_batch_that_fills_the_window_by_bytes_pauses_the_follower() -> None:
    node = node_that_batches(max_size_per_msg=100, max_inflight_bytes=100)
    for size in (80, 10, 10):
        node.raw.propose(bytes(size))
    assert node.progress(2).is_paused()
    node.raw.propose(b"waits")
    assert sent(node.settle()) == [(1, [2], 1), (2, [3, 4], 1)]


def test_batching_goes_on_while_the_window_slides() -> None:
    node = node_that_batches()
    for last in range(3, 23, 2):
        node.raw.propose(b"a")
        node.raw.propose(b"bc")
        assert sent(node.settle()) == [(last - 2, [last - 1, last], node.commit)]
        assert node.progress(2).inflights.entries() == [(index, 3) for index in (last - 4, last - 2, last) if index > 1]
        node.step(acked(max(last - 4, 1), 1))
