"""Stale or inconsistent peer messages that a node answers, ignores or counts as anomalies."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from harness import (
    Host,
    acked,
    append,
    beat_back,
    change,
    heartbeat,
    host,
    log_of,
    only,
    rejected,
    snapshot_message,
    vote_for,
    voted,
)
from hostile_scene import (
    CANDIDATE,
    FOLLOWER,
    LAST_POSITION,
    LEADER,
    PRE_CANDIDATE,
    ROLES,
    TERM,
    in_role,
    refuses,
)
from test_hostile_messages import proposal, read, snapshot

from pyraft import (
    DropReason,
    ForwardedProposalDroppedError,
    InvalidMessageError,
    InvalidReason,
    Role,
)
from raftpb.codec import encode_conf_change_v2
from raftpb.enums import (
    ENTRY_CONF_CHANGE_V2,
    MSG_APP_RESP,
    MSG_HEARTBEAT_RESP,
    MSG_PRE_VOTE_RESP,
    MSG_READ_INDEX_RESP,
    MSG_TIMEOUT_NOW,
    MSG_TRANSFER_LEADER,
)
from raftpb.message import ConfState, Entry, Message


@pytest.mark.parametrize("hint", [5, 6, 99])
def test_a_reject_hint_is_capped_at_the_rejected_index(hint: int) -> None:
    """A follower running etcd raft before 3.5 sends its last index as the reject hint, even if that is above the
    rejected index. The leader must still move its probe backwards.
    """
    node = in_role(LEADER)
    node.step(beat_back(TERM))
    refused = node.progress(2).next - 1
    node.step(rejected(refused, TERM, (0, max(hint, refused + 1))))
    assert node.progress(2).next == refused


def test_a_reject_hint_above_the_probed_index_moves_the_probe_back_by_one_entry() -> None:
    """A follower with a long conflicting log sends its last index as every reject hint, as etcd raft did before 3.5.
    Such hints are useless, so the leader must step back one entry per rejection.
    """
    node = in_role(LEADER)
    node.step(beat_back(TERM))
    sent: list[int] = []
    while (before := node.progress(2).next - 1) > 2:
        sent.append(before)
        node.step(rejected(before, TERM, (0, 20)))
    assert sent == [5, 4, 3]
    node.step(acked(node.last, TERM))
    assert node.progress(2).match == node.last


@pytest.mark.parametrize("m", [append(TERM - 1), heartbeat(TERM - 1)], ids=["append", "heartbeat"])
@pytest.mark.parametrize(
    ("role", "pre_vote", "check_quorum", "answers"),
    [
        pytest.param(role, pre_vote, check_quorum, answers, id=f"{role}, {name}")
        for name, pre_vote, check_quorum, answers in (
            ("neither", False, False, False),
            ("pre-vote", True, False, True),
            ("check-quorum", False, True, True),
        )
        for role in (FOLLOWER, PRE_CANDIDATE, CANDIDATE, LEADER)
        if pre_vote or role is not PRE_CANDIDATE
    ],
)
def test_a_stale_leader_gets_a_response_only_with_pre_vote_or_check_quorum(
    role: Role, m: Message, pre_vote: bool, check_quorum: bool, answers: bool
) -> None:
    node = in_role(role, pre_vote=pre_vote, check_quorum=check_quorum)
    sent = node.step(m)
    assert sent == ([Message(MSG_APP_RESP, 2, 1, TERM)] if answers else [])
    assert (node.role, node.term) == (role, TERM)


@pytest.mark.parametrize("role", ROLES)
def test_a_stale_pre_vote_is_rejected_with_the_current_term(role: Role) -> None:
    node = in_role(role)
    assert node.step(vote_for(TERM - 1, (9, 9), pre=True)) == [
        Message(MSG_PRE_VOTE_RESP, 2, 1, TERM, commit=3, reject=True, reject_hint=2),
    ]


@pytest.mark.parametrize("role", ROLES)
@pytest.mark.parametrize(
    "m",
    [
        pytest.param(vote_for(TERM - 1, (9, 9)), id="vote"),
        pytest.param(voted(TERM - 1), id="vote answer"),
        pytest.param(voted(TERM - 1, pre=True), id="pre-vote answer"),
        pytest.param(acked(5, TERM - 1), id="acknowledgement"),
        pytest.param(beat_back(TERM - 1), id="heartbeat answer"),
        pytest.param(snapshot_message(TERM - 1, snapshot()), id="snapshot"),
        pytest.param(Message(MSG_TIMEOUT_NOW, 1, 2, TERM - 1), id="invitation"),
        pytest.param(Message(MSG_TRANSFER_LEADER, 1, 2, TERM - 1), id="transfer"),
        pytest.param(
            Message(MSG_READ_INDEX_RESP, 1, 2, TERM - 1, index=3, entries=[Entry(data=b"r")]), id="read answer"
        ),
    ],
)
def test_stale_messages_except_appends_heartbeats_and_pre_votes_are_ignored(m: Message, role: Role) -> None:
    node = in_role(role)
    before = node.raw.export_state()
    node.raw.step(m)
    assert node.raw.export_state() == before


@pytest.mark.parametrize(
    ("entries", "commit", "expected"),
    [
        pytest.param(2, 6, 6, id="below the last new entry"),
        pytest.param(2, 7, 7, id="the last new entry"),
        pytest.param(2, LAST_POSITION, 7, id="beyond the last new entry"),
        pytest.param(0, 9, 5, id="no entry"),
    ],
)
def test_an_append_commits_at_most_up_to_its_last_entry(entries: int, commit: int, expected: int) -> None:
    node = in_role(FOLLOWER)
    node.step(append(TERM, (3, 5), log_of([TERM] * entries, 6), commit=commit))
    assert node.commit == expected
    assert node.raw.status().log_loss_suspected == ""


def test_an_append_neither_acks_nor_commits_the_log_tail_beyond_its_entries() -> None:
    """A follower with five entries receives an append that ends at index 4 and carries commit index 5. The append does
    not prove that the follower's entry 5 matches the leader's. The follower must therefore acknowledge and commit only
    up to index 4.
    """
    node = in_role(FOLLOWER)
    answer = only(node.step(append(TERM, (2, 3), log_of([3], 4), commit=5)))
    assert answer.index == 4
    assert (node.commit, node.last) == (4, 5)


@pytest.mark.parametrize("role", ROLES[:3])
def test_a_heartbeat_commit_beyond_the_log_is_ignored_and_flags_log_loss(role: Role) -> None:
    """A heartbeat whose commit index is beyond a node's log shows that the node lost entries, for instance to a
    restored backup. Its remaining tail may be outdated too, so it must not advance its commit index.
    """
    node = in_role(role)
    answer = only(node.step(heartbeat(TERM, commit=6)))
    assert answer.type is MSG_HEARTBEAT_RESP
    assert node.commit == 3
    assert "knows entry 6 to be here, but the log ends at 5" in node.raw.status().log_loss_suspected


@pytest.mark.parametrize("role", ROLES)
@pytest.mark.parametrize("pre", [False, True], ids=["vote", "pre-vote"])
def test_a_commit_index_beyond_the_log_in_a_vote_request_is_ignored(role: Role, pre: bool) -> None:
    node = in_role(role, check_quorum=False)
    m = vote_for(TERM + 1, (9, 9), pre=pre)
    m.commit = 9
    assert only(node.step(m)).to == 2
    assert (node.commit, node.raw.status().log_loss_suspected) == (3, "")


@pytest.mark.parametrize(
    "m",
    [append(TERM, from_=3), heartbeat(TERM, from_=3), snapshot_message(TERM, snapshot(3, 2), from_=3)],
    ids=["append", "heartbeat", "snapshot"],
)
def test_a_second_leader_in_one_term_is_counted_as_an_anomaly(m: Message) -> None:
    node = in_role(LEADER)
    assert node.step(m) == []
    assert node.role is LEADER
    assert node.raw.status().anomalies.rival_leaders == 1
    node = in_role(FOLLOWER)
    assert only(node.step(m)).to == 3
    assert node.leader == 3
    assert node.raw.status().anomalies.rival_leaders == 1


@pytest.mark.parametrize(
    ("m", "waiting"),
    [
        pytest.param(voted(TERM), CANDIDATE, id="vote"),
        pytest.param(voted(TERM, True), CANDIDATE, id="refused vote"),
        pytest.param(voted(TERM, pre=True), None, id="pre-vote of the present term"),
        pytest.param(voted(TERM + 2, pre=True), None, id="pre-vote of a term not asked for"),
        pytest.param(voted(TERM + 1, pre=True), PRE_CANDIDATE, id="pre-vote"),
    ],
)
def test_unsolicited_vote_responses_are_ignored(m: Message, waiting: Role | None) -> None:
    for role in (FOLLOWER, PRE_CANDIDATE, CANDIDATE, LEADER):
        node = in_role(role)
        before = node.raw.export_state()
        node.raw.step(m)
        assert (node.raw.export_state() == before) is (role is not waiting)


def test_duplicate_votes_from_one_voter_count_once() -> None:
    node = host(voters=(1, 2, 3, 4, 5), pre_vote=False)
    node.raw.campaign()
    node.step(voted(1), voted(1), voted(1))
    assert node.role is CANDIDATE
    node.step(voted(1, from_=3))
    assert node.role is LEADER


@pytest.mark.parametrize("members", [ConfState((2, 3)), ConfState()], ids=["others", "nobody"])
def test_a_snapshot_not_listing_the_receiver_is_ignored_and_answered_with_the_commit_index(members: ConfState) -> None:
    node = in_role(FOLLOWER)
    answer = only(node.step(snapshot_message(TERM, snapshot(conf_state=members))))
    assert answer == acked(3, TERM, from_=1, to=2)
    assert node.last == 5
    assert node.raw.status().anomalies.foreign_snapshots == 1


@pytest.mark.parametrize("index", [1, 3])
def test_an_old_snapshot_is_answered_with_the_commit_index(index: int) -> None:
    node = in_role(FOLLOWER)
    assert only(node.step(snapshot_message(TERM, snapshot(index, node.storage.term(index))))) == acked(
        3, TERM, from_=1, to=2
    )
    assert node.last == 5


# Another history: the log here has terms 1 1 2 3 3, of which 3 are committed


@pytest.mark.parametrize(
    ("m", "named"),
    [
        pytest.param(append(TERM, (2, 2)), "term 2 at index 2", id="follows another entry"),
        pytest.param(append(TERM, (1, 3)), "term 1 at index 3", id="follows another entry at the commit index"),
        pytest.param(append(TERM, (1, 1), log_of([1, 3], 2)), "term 3 at index 3", id="brings another entry"),
        pytest.param(append(TERM, (0, 0), log_of([4], 1)), "term 4 at index 1", id="brings another first entry"),
        pytest.param(append(TERM, (1, 2), log_of([4, 4], 3), 4), "term 4 at index 3", id="brings more besides"),
    ],
)
def test_an_append_that_contradicts_committed_entries_is_not_acknowledged(m: Message, named: str) -> None:
    """A follower cannot accept an append that conflicts with its committed entries. If it sent an ack anyway, the
    leader would count it as a replica of entries that it does not have.
    """
    node = in_role(FOLLOWER)
    assert node.step(m) == []
    status = node.raw.status()
    assert named in status.foreign_log_suspected
    assert status.anomalies.foreign_appends == 1
    assert (node.last, node.commit) == (5, 3)
    assert node.step(m) == []
    assert node.raw.status().anomalies.foreign_appends == 2


@pytest.mark.parametrize(
    "m",
    [
        pytest.param(append(TERM, (1, 1)), id="follows what is here"),
        pytest.param(append(TERM, (0, 0), log_of([1, 1, 2], 1)), id="brings what is here"),
        pytest.param(append(TERM, (1, 2), log_of([2, 4], 3)), id="parts after the commit index"),
    ],
)
def test_an_old_append_matching_the_committed_log_is_acknowledged(m: Message) -> None:
    node = in_role(FOLLOWER)
    assert not only(node.step(m)).reject
    assert node.raw.status().foreign_log_suspected == ""


@pytest.mark.parametrize("position", [(2, 2), (1, 3), (1, 9), (3, 3)])
def test_a_snapshot_that_contradicts_committed_entries_is_refused(position: tuple[int, int]) -> None:
    node = in_role(FOLLOWER)
    # A snapshot at this position would replace the log with a different history.
    term, index = position
    error = refuses(node, snapshot_message(TERM, snapshot(index, term)))
    assert isinstance(error, InvalidMessageError)
    assert error.reason is InvalidReason.BAD_SNAPSHOT
    assert "another group" in node.raw.status().foreign_log_suspected


@pytest.mark.parametrize("position", [(1, 2), (2, 3), (2, 9), (4, 9)])
def test_a_snapshot_consistent_with_the_committed_log_is_accepted(position: tuple[int, int]) -> None:
    node = in_role(FOLLOWER)
    term, index = position
    node.step(snapshot_message(TERM, snapshot(index, term)))
    assert node.raw.status().foreign_log_suspected == ""
    assert node.last == max(index, 5)


INVITATION = Message(MSG_TIMEOUT_NOW, 1, 2, TERM)


def _learner() -> Host:
    return host(conf_state=ConfState((2, 3), (1,)), term=TERM)


def _with_unapplied_change() -> Host:
    node = in_role(FOLLOWER)
    wanted = Entry(ENTRY_CONF_CHANGE_V2, TERM, 6, encode_conf_change_v2(change("l4")))
    node.raw.step(append(TERM, (3, 5), [wanted], commit=6))
    return node


def _with_pending_snapshot() -> Host:
    node = in_role(FOLLOWER)
    node.raw.step(snapshot_message(TERM, snapshot()))
    return node


@pytest.mark.parametrize(
    "make",
    [
        pytest.param(_learner, id="learner"),
        pytest.param(_with_unapplied_change, id="unapplied change"),
        pytest.param(_with_pending_snapshot, id="pending snapshot"),
        pytest.param(lambda: in_role(CANDIDATE), id="candidate"),
        pytest.param(lambda: in_role(PRE_CANDIDATE), id="pre-candidate"),
    ],
)
def test_timeout_now_on_a_node_that_cannot_campaign_is_ignored_and_counted_as_an_anomaly(
    make: Callable[[], Host],
) -> None:
    node = make()
    role = node.role
    node.raw.step(INVITATION)
    assert (node.role, node.term) == (role, TERM)
    assert node.raw.status().anomalies.ignored_timeout_now == 1


@pytest.mark.parametrize(
    ("role", "target"),
    [
        pytest.param(LEADER, 9, id="to a stranger"),
        pytest.param(LEADER, 4, id="to a learner"),
        pytest.param(LEADER, 1, id="to the leader itself"),
        pytest.param(FOLLOWER, 2, id="at a follower"),
        pytest.param(CANDIDATE, 2, id="at a candidate"),
        pytest.param(PRE_CANDIDATE, 2, id="at a pre-candidate"),
    ],
)
def test_a_transfer_request_at_a_non_leader_or_with_an_invalid_target_is_dropped_as_an_anomaly(
    role: Role, target: int
) -> None:
    node = in_role(role)
    # A transfer request that was already forwarded is not forwarded again.
    assert node.step(Message(MSG_TRANSFER_LEADER, 1, target, TERM)) == []
    assert node.raw.status().lead_transferee == 0
    assert node.raw.status().anomalies.dropped_transfers == 1


def _read_answer(context: bytes = b"r", index: int = 3, from_: int = 2, count: int = 1) -> Message:
    return Message(MSG_READ_INDEX_RESP, 1, from_, TERM, index=index, entries=[Entry(data=context)] * count)


@pytest.mark.parametrize(
    "m",
    [
        pytest.param(_read_answer(from_=3), id="from another than the leader"),
        pytest.param(_read_answer(b"other"), id="unknown context"),
        pytest.param(_read_answer(index=5 + 2**32 + 1), id="index out of nowhere"),
        pytest.param(_read_answer(count=0), id="no context"),
        pytest.param(_read_answer(count=2), id="two contexts"),
    ],
)
def test_an_invalid_read_index_response_is_ignored_and_counted_as_an_anomaly(m: Message) -> None:
    node = in_role(FOLLOWER)
    node.raw.read_index(b"r")
    node.step(m)
    assert node.read_states == []
    assert node.raw.status().anomalies.ignored_read_answers == 1
    node.step(_read_answer())
    assert [state.context for state in node.read_states] == [b"r"]


@pytest.mark.parametrize("role", ROLES)
def test_a_dropped_forwarded_proposal_raises_with_its_reason_and_changes_nothing(role: Role) -> None:
    if role is LEADER:
        node = in_role(LEADER)
        node.raw.transfer_leader(2)
        reason = DropReason.TRANSFERRING
    elif role is FOLLOWER:
        node = in_role(FOLLOWER)
        node.raw.forget_leader()
        reason = DropReason.NO_LEADER
    else:
        node = in_role(role)
        reason = DropReason.CAMPAIGNING
    before = node.raw.export_state()
    with pytest.raises(ForwardedProposalDroppedError) as caught:
        node.raw.step(proposal(Entry(data=b"x")))
    assert caught.value.reason is reason
    assert node.raw.export_state() == before


# Bounds.


def test_messages_from_many_unknown_senders_use_bounded_memory() -> None:
    node = in_role(LEADER, max_pending_reads=10)
    for sender in range(100, 600):
        node.step(vote_for(TERM, (3, 5), from_=sender))
        node.step(read(Entry(data=b"%d" % sender), from_=sender))
        refuses(node, beat_back(TERM, bytes(8), from_=sender))
    status = node.raw.status()
    assert status.pending_reads == 10
    assert status.anomalies.dropped_reads == 490
    state = node.raw.export_state()
    assert len(state.tracker.votes) <= 3
    assert len(state.reads.acked) <= 3
    assert not state.msgs


def test_unanswered_forwarded_reads_are_capped_at_max_pending_reads() -> None:
    node = in_role(FOLLOWER, max_pending_reads=10)
    for number in range(50):
        node.raw.read_index(b"%d" % number)
        node.settle()
    assert [context for context, _ in node.raw.export_state().forwarded_reads] == [b"%d" % n for n in range(40, 50)]
    node.step(_read_answer(b"39"))
    node.step(_read_answer(b"40"))
    assert [state.context for state in node.read_states] == [b"40"]
