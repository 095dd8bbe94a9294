"""The order of persisting, sending and applying, with synchronous and asynchronous storage writes."""

from __future__ import annotations

from typing import Any

import pytest
from harness import (
    Host,
    acked,
    append,
    change,
    follow,
    hand_out,
    heartbeat,
    host,
    leader,
    log_of,
    of_type,
    only,
    snapshot_message,
    vote_for,
    voted,
)

from pyraft import MisuseError
from raftpb.codec import encode_conf_change_v2
from raftpb.enums import (
    ENTRY_CONF_CHANGE_V2,
    ENTRY_NORMAL,
    MSG_APP,
    MSG_HEARTBEAT_RESP,
    MSG_STORAGE_APPEND,
    MSG_STORAGE_APPEND_RESP,
    MSG_STORAGE_APPLY,
    MSG_STORAGE_APPLY_RESP,
)
from raftpb.message import (
    LOCAL_APPEND_THREAD,
    LOCAL_APPLY_THREAD,
    ConfState,
    Entry,
    HardState,
    Message,
    Snapshot,
    SnapshotMetadata,
)

MODES = pytest.mark.parametrize("async_storage_writes", [False, True], ids=["sync", "async"])
SIZE = Entry(ENTRY_NORMAL, 1, 2, b"2").encoded_size()


def follower(**knobs: Any) -> Host:
    """An asynchronous follower of node 2 in term 1, with nothing to do."""
    node = host(term=1, async_storage_writes=True, **knobs)
    node.step(heartbeat(1))
    return node


def durable(node: Host) -> int:
    """The last index that this node takes for durable."""
    return node.raw.export_state().log.unstable.offset - 1


# When entries are applied


def test_without_async_writes_a_ready_may_hold_the_same_entries_to_persist_and_to_apply() -> None:
    node = host(term=1)
    node.raw.step(append(1, (0, 0), log_of([1, 1]), 2))
    ready = node.raw.ready()
    assert [entry.index for entry in ready.entries] == [1, 2]
    assert [entry.index for entry in ready.committed_entries] == [1, 2]


def test_with_async_writes_committed_entries_are_applied_only_once_durable() -> None:
    node = follower()
    node.raw.step(append(1, (0, 0), log_of([1, 1]), 2))
    ready = node.begin()
    assert ready.committed_entries == []
    assert not node.raw.has_ready()
    node.append()
    assert [entry.index for entry in node.begin().committed_entries] == [1, 2]


def apply_pages(node: Host) -> list[list[int]]:
    """The indexes of the committed entries of each Ready until nothing is left."""
    pages = []
    while node.raw.has_ready():
        pages.append([entry.index for entry in node.take().committed_entries])
        while node.append_work:
            node.append()
        while node.apply_work:
            node.apply_next()
    return [page for page in pages if page]


@MODES
@pytest.mark.parametrize(
    ("limit", "pages"),
    [
        pytest.param(1, [[1], [2], [3], [4], [5]], id="less than one"),
        pytest.param(SIZE, [[1], [2], [3], [4], [5]], id="one"),
        pytest.param(2 * SIZE + 1, [[1, 2], [3, 4], [5]], id="two"),
        pytest.param(5 * SIZE, [[1, 2, 3, 4, 5]], id="all"),
    ],
)
def test_committed_entries_are_split_by_max_committed_size_per_ready(
    limit: int, pages: list[list[int]], async_storage_writes: bool
) -> None:
    node = host(term=1, max_committed_size_per_ready=limit, async_storage_writes=async_storage_writes)
    node.raw.step(append(1, (0, 0), log_of([1] * 5), 5))
    assert apply_pages(node) == pages
    assert node.raw.basic_status().applied == 5


@MODES
def test_max_committed_size_per_ready_defaults_to_max_size_per_msg(async_storage_writes: bool) -> None:
    node = host(term=1, max_size_per_msg=2 * SIZE, async_storage_writes=async_storage_writes)
    node.raw.step(append(1, (0, 0), log_of([1] * 3), 3))
    assert apply_pages(node) == [[1, 2], [3]]


def test_async_outstanding_committed_entries_stay_within_the_size_limit() -> None:
    node = follower(max_committed_size_per_ready=2 * SIZE)
    node.raw.step(append(1, (0, 0), log_of([1] * 3), 1))
    node.begin()
    node.append()
    assert [entry.index for entry in node.begin().committed_entries] == [1]
    node.raw.step(heartbeat(1, 2))
    assert [entry.index for entry in node.begin().committed_entries] == [2]  # the limit is reached
    node.raw.step(heartbeat(1, 3))
    assert node.begin().committed_entries == []
    node.apply_next()
    assert [entry.index for entry in node.begin().committed_entries] == [3]


def test_a_full_batch_of_committed_entries_blocks_the_next_until_applied() -> None:
    node = follower(max_committed_size_per_ready=3 * SIZE)
    node.raw.step(append(1, (0, 0), log_of([1] * 4), 4))
    node.begin()
    node.append()
    assert [entry.index for entry in node.begin().committed_entries] == [1, 2, 3]
    assert not node.raw.has_ready()
    node.apply_next()
    assert [entry.index for entry in node.begin().committed_entries] == [4]


@MODES
def test_a_restarted_node_applies_only_entries_above_the_configured_applied_index(async_storage_writes: bool) -> None:
    node = host((1,) * 5, commit=4, applied=2, async_storage_writes=async_storage_writes)
    node.settle()
    assert [entry.index for entry in node.applied] == [3, 4]


# The work of the append thread


def test_msg_storage_append_carries_entries_hard_state_and_responses() -> None:
    node = follower()
    node.raw.step(append(2, (0, 0), log_of([1, 2]), 1))
    ready = node.begin()
    assert ready.hard_state == HardState(2, 0, 1)
    work = only(of_type(ready.messages, MSG_STORAGE_APPEND))
    assert (work.to, work.from_) == (LOCAL_APPEND_THREAD, 1)
    assert work.entries == log_of([1, 2])
    assert (work.term, work.vote, work.commit) == (2, 0, 1)
    assert work.responses == [
        acked(2, 2, from_=1, to=2),
        Message(MSG_STORAGE_APPEND_RESP, 1, LOCAL_APPEND_THREAD, 2, 2, 2),
    ]


def test_a_write_of_entries_only_carries_no_hard_state() -> None:
    node = follower()
    node.raw.step(append(1, (0, 0), log_of([1])))
    work = only(of_type(node.begin().messages, MSG_STORAGE_APPEND))
    assert (work.term, work.vote, work.commit) == (0, 0, 0)


def test_a_commit_only_storage_append_carries_no_responses() -> None:
    node = follower()
    node.step(append(1, (0, 0), log_of([1])))
    node.raw.step(heartbeat(1, 1))
    work = only(of_type(node.begin().messages, MSG_STORAGE_APPEND))
    assert (work.term, work.vote, work.commit, work.entries, work.responses) == (1, 0, 1, [], [])


def test_with_async_writes_the_ack_of_an_empty_append_is_attached_to_msg_storage_append() -> None:
    node = follower()
    node.step(append(1, (0, 0), log_of([1])))
    node.raw.step(append(1, (1, 1)))
    ready = node.begin()
    work = only(of_type(ready.messages, MSG_STORAGE_APPEND))
    assert ready.hard_state is None
    assert work.responses == [acked(1, 1, from_=1, to=2)]


def test_a_heartbeat_response_does_not_wait_for_the_disk() -> None:
    node = follower()
    node.raw.step(append(1, (0, 0), log_of([1])))
    node.raw.step(heartbeat(1))
    ready = node.begin()
    assert [m.type for m in ready.messages] == [MSG_HEARTBEAT_RESP, MSG_STORAGE_APPEND]


def test_a_leader_sends_appends_before_its_own_async_write_finishes() -> None:
    node = leader(async_storage_writes=True)
    follow(node, 2, 3)
    node.raw.propose(b"x")
    ready = node.begin()
    assert [m.type for m in ready.messages] == [MSG_APP, MSG_APP, MSG_STORAGE_APPEND]
    assert ready.messages[2].responses == [
        acked(2, 1, from_=1),
        Message(MSG_STORAGE_APPEND_RESP, 1, LOCAL_APPEND_THREAD, 1, 1, 2),
    ]


@MODES
@pytest.mark.parametrize("reject", [False, True], ids=["granted", "refused"])
def test_vote_grants_and_rejections_are_sent_only_after_the_hard_state_is_persisted(
    reject: bool, async_storage_writes: bool
) -> None:
    node = host((1,), async_storage_writes=async_storage_writes)
    node.raw.step(vote_for(2, (0, 0) if reject else (1, 1)))
    ready = node.raw.ready()
    answer = voted(2, reject, from_=1, to=2)
    if async_storage_writes:
        assert only(ready.messages).responses == [answer]
    else:
        assert ready.messages == [answer]
        assert ready.must_sync


def test_the_response_to_a_snapshot_write_carries_the_snapshot() -> None:
    node = follower()
    snapshot = Snapshot(b"state", SnapshotMetadata(ConfState((1, 2)), 9, 1))
    node.raw.step(snapshot_message(1, snapshot))
    work = only(of_type(node.begin().messages, MSG_STORAGE_APPEND))
    assert work.snapshot == snapshot
    assert work.responses[-1] == Message(MSG_STORAGE_APPEND_RESP, 1, LOCAL_APPEND_THREAD, 1, snapshot=snapshot)


def test_a_ready_lists_storage_append_before_storage_apply() -> None:
    node = follower()
    node.step(append(1, (0, 0), log_of([1])))
    node.raw.step(append(1, (1, 1), log_of([1], 2), 1))
    assert [m.type for m in node.begin().messages] == [MSG_STORAGE_APPEND, MSG_STORAGE_APPLY]


# Its answers


def test_a_storage_append_response_carries_the_last_unstable_index_and_term() -> None:
    node = follower()
    node.raw.step(append(1, (0, 0), log_of([1, 1])))
    node.begin()
    node.raw.step(append(1, (1, 2), log_of([1], 3)))
    node.begin()
    node.raw.step(heartbeat(1, 1))
    node.begin()
    assert [(work.responses[-1].log_term, work.responses[-1].index) for work in node.append_work] == [
        (1, 2),
        (1, 3),
        (1, 3),
    ]
    node.append()
    assert durable(node) == 2
    node.append()
    assert durable(node) == 3
    node.append()
    node.raw.step(heartbeat(1, 2))
    node.begin()
    assert node.append_work[0].responses == []


def test_a_storage_append_response_of_an_old_term_marks_no_entries_stable() -> None:
    node = follower()
    node.raw.step(append(1, (0, 0), log_of([1])))
    node.begin()
    node.raw.step(append(2, (0, 0), log_of([2])))
    node.begin()
    node.raw.step(append(3, (0, 0), log_of([1, 3]), 2))
    node.begin()
    assert (node.last, durable(node)) == (2, 0)
    node.append()
    assert (durable(node), node.storage.term(1)) == (0, 1)
    node.append()
    assert (durable(node), node.storage.term(1)) == (0, 2)
    assert not node.raw.has_ready()
    node.append()
    assert (durable(node), node.storage.term(1)) == (2, 1)
    node.settle()
    assert [entry.term for entry in node.applied] == [1, 3]


def test_entries_written_across_a_term_change_become_stable_with_the_next_write() -> None:
    node = follower()
    node.raw.step(append(1, (0, 0), log_of([1])))
    node.begin()
    node.raw.step(heartbeat(2))
    node.begin()
    assert [len(work.entries) for work in node.append_work] == [1, 0]
    node.append()
    assert durable(node) == 0
    node.append()
    assert durable(node) == 1


def test_a_storage_response_of_an_old_term_still_marks_its_snapshot_stable() -> None:
    node = follower()
    snapshot = Snapshot(b"state", SnapshotMetadata(ConfState((1, 2, 3)), 9, 1))
    node.raw.step(snapshot_message(1, snapshot))
    node.begin()
    node.raw.step(heartbeat(2))
    node.append()
    assert node.raw.basic_status().applied == 9
    assert node.raw.export_state().log.unstable.snapshot is None


@pytest.mark.parametrize(
    "answer",
    [
        pytest.param(Message(MSG_STORAGE_APPEND_RESP, 1, LOCAL_APPEND_THREAD, 9, 1, 1), id="of a later term"),
        pytest.param(
            Message(
                MSG_STORAGE_APPEND_RESP,
                1,
                LOCAL_APPEND_THREAD,
                1,
                snapshot=Snapshot(b"", SnapshotMetadata(ConfState((1,)), 9, 1)),
            ),
            id="about a snapshot that never came",
        ),
        pytest.param(
            Message(MSG_STORAGE_APPLY_RESP, 1, LOCAL_APPLY_THREAD, entries=log_of([1, 1])),
            id="about entries not handed out",
        ),
    ],
)
def test_an_unsolicited_storage_response_is_ignored_and_counted_as_an_anomaly(answer: Message) -> None:
    node = follower()
    node.raw.step(append(1, (0, 0), log_of([1, 1]), 1))
    node.begin()
    before = node.raw.export_state()
    node.raw.step_storage(answer)
    after = node.raw.export_state()
    assert after.anomalies.ignored_storage_answers == 1
    after.anomalies.ignored_storage_answers = 0
    assert after == before


@pytest.mark.parametrize(
    "answer",
    [
        pytest.param(Message(MSG_STORAGE_APPEND_RESP, 1, LOCAL_APPEND_THREAD, 1), id="about nothing"),
        pytest.param(Message(MSG_STORAGE_APPEND_RESP, 1, LOCAL_APPEND_THREAD, 1, 1, 2), id="not yet written"),
        pytest.param(Message(MSG_STORAGE_APPEND_RESP, 1, LOCAL_APPEND_THREAD, 1, 5, 1), id="of another entry"),
        pytest.param(Message(MSG_STORAGE_APPLY_RESP, 1, LOCAL_APPLY_THREAD), id="nothing applied"),
        pytest.param(Message(MSG_STORAGE_APPEND_RESP, 1, LOCAL_APPEND_THREAD, 0, 1, 1), id="of an earlier term"),
        pytest.param(acked(1, 0, from_=1), id="own acknowledgement of an earlier term"),
        pytest.param(voted(1, from_=1), id="own vote in an election that is over"),
    ],
)
def test_an_empty_stale_or_mismatched_storage_response_is_ignored(answer: Message) -> None:
    node = follower()
    node.raw.step(append(1, (0, 0), log_of([1])))
    node.begin()
    node.raw.step(append(1, (1, 1), log_of([1], 2)))
    before = node.raw.export_state()
    node.raw.step_storage(answer)
    assert node.raw.export_state() == before


def test_a_duplicate_storage_response_changes_nothing() -> None:
    node = follower()
    node.raw.step(append(1, (0, 0), log_of([1, 1]), 2))
    node.begin()
    answers = [m for m in node.append_work[0].responses if m.to == 1]
    node.append()
    node.begin()
    answers += node.apply_work[0].responses
    node.apply_next()
    before = node.raw.export_state()
    for answer in answers:
        node.raw.step_storage(answer)
    assert node.raw.export_state() == before


# The work of the apply thread


def test_a_duplicate_apply_response_does_not_reduce_the_uncommitted_size_again() -> None:
    node = leader(voters=(1, 2, 3), async_storage_writes=True)
    follow(node, 2, 3)
    node.raw.propose(b"x" * 10)
    node.settle()
    node.raw.step(acked(node.last, node.term))
    node.begin()
    answer = only(node.apply_work[-1].responses)
    node.apply_next()
    node.raw.propose(b"y" * 30)
    assert node.raw.basic_status().uncommitted_size == 30
    node.raw.step_storage(answer)
    assert node.raw.basic_status().uncommitted_size == 30


def _pages(*sizes: int, **knobs: Any) -> Host:
    """A follower with a page of committed entries handed out for each of `sizes`, which come to the limit together."""
    node = follower(max_committed_size_per_ready=200, **knobs)
    for index, size in enumerate(sizes, start=1):
        node.raw.step(
            append(1, (1 if index > 1 else 0, index - 1), [Entry(term=1, index=index, data=bytes(size))], index)
        )
        node.begin()
        node.append()
        node.begin()
    assert len(node.apply_work) == len(sizes)
    return node


# Forgotten membership changes


def hand_out_change(node: Host, index: int) -> None:
    """Commit a membership change at `index`, and leave it to the apply thread."""
    entry = Entry(ENTRY_CONF_CHANGE_V2, 1, index, encode_conf_change_v2(change("l4")))
    node.raw.step(append(1, (1, index - 1), [entry], commit=index))
    node.take()
    node.append()
    node.take()


def skip_next_batch(node: Host) -> None:
    node.raw.step_storage(only(node.apply_work.popleft().responses))


def test_change_applied_before_a_snapshot_does_not_hide_one_forgotten_after_it() -> None:
    node = follower()
    hand_out(node, change("l4"))
    node.step(snapshot_message(1, Snapshot(b"state", SnapshotMetadata(ConfState((1, 2, 3)), 5, 1))))
    hand_out_change(node, 6)
    with pytest.raises(MisuseError, match="up to entry 6"):
        skip_next_batch(node)


def test_change_applied_in_one_batch_does_not_hide_one_forgotten_in_the_next() -> None:
    node = follower(snapshot=(1, 5))
    hand_out_change(node, 6)
    hand_out_change(node, 7)
    node.apply_next()
    with pytest.raises(MisuseError, match="up to entry 7"):
        skip_next_batch(node)
