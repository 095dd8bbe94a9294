"""Elections: campaigns, timeouts, votes, pre-votes and check-quorum."""

from __future__ import annotations

import logging

import pytest
from harness import (
    Cluster,
    Host,
    acked,
    append,
    beat_back,
    change,
    config_of,
    elect,
    grants,
    heartbeat,
    host,
    leader,
    log_of,
    of_type,
    only,
    snapshot_message,
    storage_of,
    vote_for,
    voted,
)
from hypothesis import given
from hypothesis import strategies as st

from pyraft import CampaignRefusal, InvariantError, MemoryStorage, Role
from pyraft.core.rules import transitions
from pyraft.core.rules.start import new_raft
from raftpb.codec import encode_conf_change_v2
from raftpb.enums import (
    ENTRY_CONF_CHANGE_V2,
    MSG_APP,
    MSG_APP_RESP,
    MSG_HEARTBEAT,
    MSG_PRE_VOTE,
    MSG_PRE_VOTE_RESP,
    MSG_TIMEOUT_NOW,
    MSG_VOTE,
    MSG_VOTE_RESP,
)
from raftpb.message import ConfState, Entry, Message, Snapshot, SnapshotMetadata

FOLLOWER, CANDIDATE, LEADER, PRE_CANDIDATE = (
    Role.StateFollower,
    Role.StateCandidate,
    Role.StateLeader,
    Role.StatePreCandidate,
)
FORCED = b"CampaignTransfer"
JOINT = ConfState((1, 2, 3), (), (1, 4, 5))


def _unapplied_change(kind: str = "l4") -> Host:
    """A follower that knows a membership change to be committed and has not applied it."""
    node = host((1,), commit=1)
    node.settle()
    wanted = Entry(ENTRY_CONF_CHANGE_V2, 1, 2, encode_conf_change_v2(change(kind)))
    node.raw.step(append(1, (1, 1), [wanted], commit=2))
    return node


def _pending_snapshot() -> Host:
    node = host((1,))
    snapshot = Snapshot(b"state", SnapshotMetadata(ConfState((1, 2, 3)), 5, 1))
    node.raw.step(snapshot_message(1, snapshot))
    return node


# Who campaigns


@pytest.mark.parametrize(
    ("node", "refusal"),
    [
        pytest.param(host(), None, id="voter"),
        pytest.param(host(conf_state=JOINT, id=4), None, id="outgoing voter"),
        pytest.param(host(conf_state=ConfState((2, 3), (), (1, 2), (1,))), None, id="voter that becomes a learner"),
        pytest.param(leader(), CampaignRefusal.ALREADY_LEADER, id="leader"),
        pytest.param(host(voters=(2, 3), learners=(1,)), CampaignRefusal.NOT_A_VOTER, id="learner"),
        pytest.param(host(voters=(2, 3)), CampaignRefusal.NOT_A_VOTER, id="stranger"),
        pytest.param(_pending_snapshot(), CampaignRefusal.SNAPSHOT_PENDING, id="snapshot pending"),
        pytest.param(_unapplied_change(), CampaignRefusal.UNAPPLIED_CONF_CHANGE, id="unapplied change"),
    ],
)
def test_campaign_starts_on_an_eligible_voter_and_otherwise_returns_the_reason(
    node: Host, refusal: CampaignRefusal | None
) -> None:
    before = node.raw.export_state()
    assert node.raw.campaign() is refusal
    if refusal is None:
        assert node.role is PRE_CANDIDATE
    else:
        assert node.raw.export_state() == before


def test_an_unapplied_conf_change_blocks_a_campaign_at_any_apply_batch_size() -> None:
    for position, page in ((0, 1), (1, 1), (4, 1), (4, 40), (4, 1000)):
        node = host((1,), commit=1, max_committed_size_per_ready=page)
        node.settle()
        entries = log_of([1] * 5, 2)
        entries[position] = Entry(ENTRY_CONF_CHANGE_V2, 1, 2 + position, encode_conf_change_v2(change("l4")))
        node.raw.step(append(1, (1, 1), entries, commit=6))
        assert node.raw.campaign() is CampaignRefusal.UNAPPLIED_CONF_CHANGE
        node.settle()
        assert node.raw.campaign() is None


def test_campaign_is_refused_while_compacted_entries_are_not_yet_reported_as_applied() -> None:
    """An application receives committed entries and compacts them out of the log, but has not yet reported them as
    applied. A node may not campaign with an unapplied conf change, and it can no longer read those entries to check for
    one. It must therefore refuse to campaign until the report arrives.
    """
    node = host((1, 1, 1), commit=3, async_storage_writes=True)
    node.begin()
    node.storage.create_snapshot(3, ConfState((1, 2, 3)), b"state")
    node.storage.compact(3)
    assert node.raw.campaign() is CampaignRefusal.UNAPPLIED_CONF_CHANGE
    node.settle()
    assert node.raw.campaign() is None


def test_an_uncommitted_conf_change_does_not_block_a_campaign() -> None:
    node = _unapplied_change()
    node.settle()
    later = Entry(ENTRY_CONF_CHANGE_V2, 1, 3, encode_conf_change_v2(change("r3")))
    node.raw.step(append(1, (1, 2), [later], commit=2))
    assert node.raw.campaign() is None


@pytest.mark.parametrize(
    "node",
    [
        pytest.param(host(voters=(2, 3), learners=(1,)), id="learner"),
        pytest.param(_unapplied_change(), id="unapplied change"),
    ],
)
def test_an_ineligible_node_does_not_campaign_on_election_timeout(node: Host) -> None:
    for _ in range(50):
        node.raw.tick()
        assert node.role is FOLLOWER


@given(election_tick=st.integers(2, 30), seed=st.integers(1, 1000))
def test_the_election_timeout_is_between_one_and_two_times_election_tick(election_tick: int, seed: int) -> None:
    node = host(election_tick=election_tick, id=seed, voters=(seed, 1001))
    timeout = node.raw.basic_status().randomized_election_timeout
    assert election_tick <= timeout < 2 * election_tick
    node.raw.tick(1)
    for _ in range(timeout - 2):
        node.raw.tick()
    assert node.role is FOLLOWER
    node.raw.tick()
    assert node.role is PRE_CANDIDATE


def test_the_election_timeout_is_randomized_again_in_each_term() -> None:
    node = host(election_tick=100, pre_vote=False)
    drawn = set()
    for term in range(1, 12):
        node.step(heartbeat(term))
        drawn.add(node.raw.basic_status().randomized_election_timeout)
    assert len(drawn) > 5


@pytest.mark.parametrize("m", [heartbeat(1), append(1)], ids=["heartbeat", "append"])
def test_a_heartbeat_or_append_resets_the_election_timer(m: Message) -> None:
    node = host(term=1)
    for _ in range(10):
        node.tick(9)
        node.step(m)
    assert node.role is FOLLOWER


def test_a_candidate_campaigns_in_the_next_term_after_an_election_timeout() -> None:
    node = host(pre_vote=False)
    node.raw.campaign()
    node.settle()
    requests = of_type(node.time_out(), MSG_VOTE)
    assert [(m.to, m.term) for m in requests] == [(2, 2), (3, 2)]


def test_a_pre_candidate_resends_pre_votes_on_timeout_without_raising_its_term() -> None:
    node = host()
    timeout = node.raw.basic_status().randomized_election_timeout
    node.time_out()
    assert (node.role, node.term) == (PRE_CANDIDATE, 0)
    # Becoming a pre-candidate does not draw a new election timeout.
    assert node.raw.basic_status().randomized_election_timeout == timeout
    requests = of_type(node.tick(timeout), MSG_PRE_VOTE)
    assert [(m.to, m.term) for m in requests] == [(2, 1), (3, 1)]


# What is asked


@pytest.mark.parametrize(("pre_vote", "kind"), [(True, MSG_PRE_VOTE), (False, MSG_VOTE)], ids=["pre-vote", "vote"])
def test_vote_requests_go_to_exactly_the_incoming_and_outgoing_voters(pre_vote: bool, kind: object) -> None:
    node = host((1, 2), conf_state=ConfState((1, 3, 2), (9,), (5, 4, 1)), pre_vote=pre_vote)
    node.raw.campaign()
    requests = node.settle()
    assert [m.to for m in requests] == [2, 3, 4, 5]
    assert {m.type for m in requests} == {kind}
    assert {(m.term, m.log_term, m.index, m.context) for m in requests} == {(3, 2, 2, b"")}
    assert node.term == (2 if pre_vote else 3)


def test_a_lone_voter_elects_itself_once_its_vote_is_durable() -> None:
    node = host(voters=(1,), pre_vote=False)
    node.raw.campaign()
    ready = node.raw.ready()
    assert ready.hard_state is not None
    assert (ready.hard_state.term, ready.hard_state.vote, ready.must_sync) == (1, 1, True)
    assert node.role is CANDIDATE
    node.storage.set_hard_state(ready.hard_state)
    node.raw.advance()
    assert node.role is LEADER


def test_a_single_voter_gets_its_first_committed_entry_in_the_third_ready_after_campaign() -> None:
    node = host(voters=(1,), pre_vote=False)
    node.raw.campaign()
    readys = []
    while node.raw.has_ready():
        readys.append(node.take())
    assert [len(ready.entries) for ready in readys] == [0, 1, 0]
    assert [len(ready.committed_entries) for ready in readys] == [0, 0, 1]


def test_a_pre_vote_quorum_starts_a_real_election_in_the_next_term() -> None:
    node = host((1, 1), vote=2)
    node.raw.campaign()
    requests = node.settle()
    assert (node.role, node.term, node.vote, node.leader) == (PRE_CANDIDATE, 1, 2, 0)
    requests = node.step(only(grants(requests[:1])))
    assert (node.role, node.term, node.vote) == (CANDIDATE, 2, 1)
    assert [(m.type, m.to, m.term) for m in requests] == [(MSG_VOTE, 2, 2), (MSG_VOTE, 3, 2)]
    sent = node.step(only(grants(requests[1:])))
    assert (node.role, node.leader) == (LEADER, 1)
    assert [(m.type, m.to) for m in sent] == [(MSG_APP, 2), (MSG_APP, 3)]


def test_a_new_leader_begins_with_an_empty_entry() -> None:
    node = leader((1, 1))
    assert node.storage.entries(3, 4, 100) == [Entry(term=2, index=3)]


# Counting


@pytest.mark.parametrize(
    ("conf_state", "granting", "rejecting", "role"),
    [
        pytest.param(ConfState((1, 2, 3)), (), (), CANDIDATE, id="nobody answers"),
        pytest.param(ConfState((1, 2, 3)), (), (2,), CANDIDATE, id="one refuses"),
        pytest.param(ConfState((1, 2, 3)), (), (2, 3), FOLLOWER, id="most refuse"),
        pytest.param(ConfState((1, 2, 3)), (2,), (3,), LEADER, id="most grant"),
        pytest.param(ConfState((1, 2, 3, 4)), (2,), (), CANDIDATE, id="half of an even number"),
        pytest.param(ConfState((1, 2, 3, 4)), (2,), (3, 4), FOLLOWER, id="half refuses"),
        pytest.param(ConfState((1, 2, 3), (4, 5)), (4, 5), (), CANDIDATE, id="learners do not count"),
        pytest.param(JOINT, (2,), (), CANDIDATE, id="incoming half only"),
        pytest.param(JOINT, (4,), (), CANDIDATE, id="outgoing half only"),
        pytest.param(JOINT, (2, 4), (), LEADER, id="both halves"),
        pytest.param(JOINT, (2,), (4, 5), FOLLOWER, id="outgoing half refuses"),
        pytest.param(JOINT, (4,), (2, 3), FOLLOWER, id="incoming half refuses"),
    ],
)
def test_a_candidate_stays_candidate_until_a_quorum_of_votes_is_reached_or_impossible(
    conf_state: ConfState, granting: tuple[int, ...], rejecting: tuple[int, ...], role: Role
) -> None:
    node = host(conf_state=conf_state, pre_vote=False)
    node.raw.campaign()
    node.settle()
    for id in granting:
        node.step(voted(1, from_=id))
    for id in rejecting:
        node.step(voted(1, True, from_=id))
    assert (node.role, node.term) == (role, 1)


def test_a_vote_granted_after_a_rejection_by_the_same_voter_is_not_counted() -> None:
    node = host(voters=(1, 2, 3), pre_vote=False)
    node.raw.campaign()
    node.step(voted(1, True), voted(1))
    assert node.role is CANDIDATE


def test_a_lost_pre_vote_leaves_term_and_vote_unchanged() -> None:
    node = host((1,), vote=3)
    node.raw.campaign()
    node.step(voted(1, True, pre=True), voted(1, True, from_=3, pre=True))
    assert (node.role, node.term, node.vote) == (FOLLOWER, 1, 3)


def test_a_pre_candidate_adopts_the_higher_term_of_a_rejection() -> None:
    node = host((1,))
    node.raw.campaign()
    node.step(voted(7, True, pre=True))
    assert (node.role, node.term, node.vote) == (FOLLOWER, 7, 0)


def test_a_pre_vote_granted_for_a_higher_term_does_not_raise_the_term() -> None:
    node = host((1,))
    node.raw.campaign()
    node.step(voted(2, pre=True))
    assert (node.role, node.term) == (CANDIDATE, 2)
    node.step(voted(3, pre=True))
    assert node.term == 2


def test_pre_candidates_ignore_votes_and_candidates_ignore_pre_votes() -> None:
    node = host((1,))
    node.raw.campaign()
    node.step(voted(1), voted(1, from_=3))
    assert node.role is PRE_CANDIDATE
    node.step(voted(2, pre=True), voted(2, from_=3, pre=True))
    assert node.role is CANDIDATE


@pytest.mark.parametrize("role", [PRE_CANDIDATE, CANDIDATE], ids=str)
@pytest.mark.parametrize(
    "m",
    [
        pytest.param(append(1, from_=3), id="append"),
        pytest.param(heartbeat(1, from_=3), id="heartbeat"),
        pytest.param(
            snapshot_message(1, Snapshot(b"", SnapshotMetadata(ConfState((1, 2, 3)), 4, 1)), from_=3), id="snapshot"
        ),
    ],
)
def test_a_candidate_follows_the_leader_of_its_term(role: Role, m: Message) -> None:
    node = host(term=1) if role is PRE_CANDIDATE else host(pre_vote=False)
    node.raw.campaign()
    node.settle()
    assert (node.role, node.term) == (role, 1)
    answer = only(node.step(m))
    assert (node.role, node.leader, answer.to) == (FOLLOWER, 3, 3)


# Voting


def _voter(vote: int = 0, leading: int = 0) -> Host:
    node = host((1, 2, 2), term=3, vote=vote, check_quorum=False)
    if leading != 0:
        node.step(heartbeat(3, from_=leading))
    return node


@pytest.mark.parametrize(
    ("vote", "leading", "pre", "term", "grants_it"),
    [
        pytest.param(0, 0, False, 3, True, id="no vote, no leader"),
        pytest.param(2, 0, False, 3, True, id="voted for it"),
        pytest.param(3, 0, False, 3, False, id="voted for another"),
        pytest.param(0, 3, False, 3, False, id="no vote, but a leader"),
        pytest.param(2, 2, False, 3, True, id="voted for it, which leads"),
        pytest.param(3, 3, False, 4, True, id="next term"),
        pytest.param(3, 3, True, 4, True, id="pre-vote for the next term"),
        pytest.param(3, 0, True, 3, False, id="pre-vote for this term, voted for another"),
        pytest.param(0, 0, True, 3, True, id="pre-vote for this term, no vote"),
        pytest.param(2, 3, True, 3, True, id="pre-vote for this term, voted for it"),
    ],
)
def test_vote_is_granted_unless_the_node_voted_for_another_or_knows_a_leader_in_that_term(
    vote: int, leading: int, pre: bool, term: int, grants_it: bool
) -> None:
    node = _voter(vote, leading)
    node.tick(5)
    answer = only(node.step(vote_for(term, (2, 3), pre=pre)))
    assert answer.type is (MSG_PRE_VOTE_RESP if pre else MSG_VOTE_RESP)
    assert (answer.to, answer.reject) == (2, not grants_it)
    assert answer.term == (term if grants_it else 3)
    assert node.vote == (2 if grants_it and not pre else vote)
    assert node.term == (3 if pre else term)


@pytest.mark.parametrize("pre", [False, True], ids=["vote", "pre-vote"])
@pytest.mark.parametrize(
    ("last", "complete"),
    [
        pytest.param((2, 3), True, id="equal"),
        pytest.param((2, 4), True, id="longer"),
        pytest.param((3, 1), True, id="shorter, of a later term"),
        pytest.param((2, 2), False, id="shorter"),
        pytest.param((1, 9), False, id="longer, of an earlier term"),
        pytest.param((0, 0), False, id="empty"),
    ],
)
def test_a_candidate_with_a_less_up_to_date_log_gets_no_vote(last: tuple[int, int], complete: bool, pre: bool) -> None:
    node = _voter()
    answer = only(node.step(vote_for(4, last, pre=pre)))
    assert answer.reject is not complete
    assert answer.term == (4 if complete or not pre else 3)


def test_a_node_at_term_0_sends_no_pre_vote_rejection() -> None:
    """A node starts from a snapshot while still at term 0, and a node with a shorter log asks it for a pre-vote. A
    rejection has to carry its sender's term, and 0 means that a message has no term. The node must therefore send no
    reply. etcd raft panics in this case.
    """
    storage = MemoryStorage()
    storage.apply_snapshot(Snapshot(b"founded", SnapshotMetadata(ConfState((1, 2, 3)), 9, 1)))
    node = Host(config_of(1, storage, guard_loop=False))
    assert node.step(vote_for(1, (1, 5), pre=True)) == []
    assert node.term == 0


def test_granting_a_vote_resets_the_election_timer_but_a_pre_vote_does_not() -> None:
    for pre in (False, True):
        node = _voter()
        node.tick(8)
        node.step(vote_for(3, (2, 3), pre=pre))
        assert node.raw.export_state().election_elapsed == (8 if pre else 0)


def test_the_ready_that_grants_a_vote_has_the_hard_state_and_must_sync() -> None:
    node = _voter()
    node.raw.step(vote_for(4, (2, 3)))
    ready = node.raw.ready()
    assert ready.must_sync
    assert ready.hard_state is not None
    assert (ready.hard_state.term, ready.hard_state.vote) == (4, 2)
    assert of_type(ready.messages, MSG_VOTE_RESP)


def test_a_restart_does_not_forget_the_vote() -> None:
    node = _voter()
    node.step(vote_for(3, (2, 3)))
    node = node.restart()
    assert only(node.step(vote_for(3, (2, 9), from_=3))).reject
    assert not only(node.step(vote_for(3, (2, 3)))).reject


def test_stepping_down_in_a_term_does_not_forget_the_vote() -> None:
    node = host(pre_vote=False)
    node.raw.campaign()
    node.step(voted(1, True), voted(1, True, from_=3))
    assert (node.role, node.term, node.vote) == (FOLLOWER, 1, 1)
    assert only(node.step(vote_for(1, (9, 9)))).reject


@pytest.mark.parametrize("id", [1, 4], ids=["learner", "stranger"])
def test_a_learner_or_non_member_grants_a_vote_request(id: int) -> None:
    """A learner or non-member must grant votes, because it may have become a voter without knowing it yet."""
    node = host(id=id, voters=(2, 3), learners=(1,))
    assert not only(node.step(vote_for(1, (0, 0), to=id))).reject


# Leases


@pytest.mark.parametrize("pre", [False, True], ids=["vote", "pre-vote"])
@pytest.mark.parametrize("role", [FOLLOWER, LEADER], ids=str)
def test_vote_requests_are_ignored_while_the_current_leader_is_active(role: Role, pre: bool) -> None:
    node = leader() if role is LEADER else host(term=1)
    if role is FOLLOWER:
        node.step(heartbeat(1))
        node.tick(9)
    before = node.raw.export_state()
    assert node.step(vote_for(9, (9, 9), from_=3, pre=pre)) == []
    assert node.raw.export_state() == before


def test_a_follower_grants_pre_votes_exactly_election_tick_ticks_after_the_last_heartbeat() -> None:
    node = host(id=3, term=1, election_tick=20)
    node.step(heartbeat(1, to=3))
    assert node.raw.basic_status().randomized_election_timeout > 20
    node.raw.tick(19)
    assert node.step(vote_for(2, (9, 9), to=3, pre=True)) == []
    node.raw.tick()
    assert node.role is FOLLOWER
    assert not only(node.step(vote_for(2, (9, 9), to=3, pre=True))).reject


@pytest.mark.parametrize("check_quorum", [False, True], ids=["no check-quorum", "leader forgotten"])
def test_a_follower_grants_a_vote_without_check_quorum_or_after_forget_leader(check_quorum: bool) -> None:
    node = host(term=1, check_quorum=check_quorum)
    node.step(heartbeat(1))
    if check_quorum:
        node.raw.forget_leader()
        assert node.leader == 0
    assert not only(node.step(vote_for(2, (9, 9), from_=3))).reject


def test_follower_with_an_active_leader_answers_a_same_term_vote_request_with_a_rejection() -> None:
    node = host(term=1)
    node.step(heartbeat(1))
    assert only(node.step(vote_for(1, (9, 9), from_=3))).reject


def test_a_leader_transfer_vote_request_bypasses_the_lease() -> None:
    node = host(term=1)
    node.step(heartbeat(1))
    assert not only(node.step(vote_for(2, (9, 9), FORCED, from_=3))).reject
    assert (node.term, node.vote) == (2, 3)


# Invitations


def test_timeout_now_starts_an_election_without_pre_vote() -> None:
    node = host((1,))
    node.step(heartbeat(1))
    requests = node.step(Message(MSG_TIMEOUT_NOW, 1, 2, 1))
    assert [(m.type, m.term, m.context) for m in requests] == [(MSG_VOTE, 2, FORCED)] * 2
    assert node.role is CANDIDATE


def test_timeout_now_is_ignored_with_an_unapplied_conf_change() -> None:
    node = _unapplied_change()
    node.raw.step(Message(MSG_TIMEOUT_NOW, 1, 2, 1))
    assert node.role is FOLLOWER


# CheckQuorum


def test_a_leader_that_no_quorum_answers_steps_down() -> None:
    node = leader()
    follow(node)
    node.tick(9)
    assert node.role is LEADER
    node.step(beat_back(1))
    node.tick()
    assert node.role is LEADER
    assert not node.raw.status().quorum_recently_active
    node.tick(10)
    assert (node.role, node.leader, node.term, node.vote) == (FOLLOWER, 0, 1, 1)


def follow(node: Host) -> None:
    node.step(acked(1, 1), acked(1, 1, from_=3))


@pytest.mark.parametrize(
    ("from_", "leads"),
    [pytest.param(2, True, id="of a voter"), pytest.param(4, False, id="of a learner")],
)
@pytest.mark.parametrize("kind", ["acknowledgement", "refusal", "heartbeat answer"])
def test_check_quorum_counts_any_response_of_a_voter_but_none_of_a_learner(kind: str, from_: int, leads: bool) -> None:
    node = leader(learners=(4,))
    for _ in range(3):
        node.tick(5)
        if kind == "acknowledgement":
            node.step(acked(0, node.term, from_=from_))
        elif kind == "refusal":
            m = acked(0, node.term, from_=from_)
            m.reject = True
            node.step(m)
        else:
            node.step(beat_back(node.term, from_=from_))
        node.tick(5)
    assert (node.role is LEADER) is leads


def test_check_quorum_needs_both_majorities_of_a_joint_config() -> None:
    node = host(conf_state=JOINT)
    elect(node)
    for _ in range(3):
        node.raw.step(beat_back(node.term, from_=2))
        node.raw.step(beat_back(node.term, from_=3))
        node.tick(10)
    assert node.role is not LEADER


def test_without_check_quorum_an_isolated_leader_stays_leader() -> None:
    node = leader(check_quorum=False)
    node.tick(100)
    assert node.role is LEADER


# Scenarios


def test_with_pre_vote_a_rejoining_node_changes_neither_leader_nor_term() -> None:
    cluster = Cluster()
    cluster.elect(1)
    cluster.isolate(3)
    cluster.tick(100)
    assert cluster[3].role is PRE_CANDIDATE
    cluster.heal()
    cluster.tick(30)
    assert cluster.leader() is cluster[1]
    assert {each.term for each in cluster.hosts.values()} == {1}
    assert cluster[3].leader == 1


def test_without_pre_vote_a_partitioned_node_with_a_higher_term_rejoins() -> None:
    """Without pre-vote, an isolated node keeps raising its term. After the partition heals, its responses tell the
    leader of the higher term, and all nodes converge on one term.
    """
    cluster = Cluster(pre_vote=False)
    cluster.elect(1)
    cluster.isolate(3)
    cluster.tick(60)
    assert cluster[3].term > 1
    cluster.heal()
    cluster.tick(60)
    assert {each.term for each in cluster.hosts.values()} == {cluster.leader().term}
    cluster.propose(cluster.leader().id, b"x")
    assert all(each.data() == [b"x"] for each in cluster.hosts.values())


def test_the_loser_of_two_simultaneous_candidates_follows_the_winner() -> None:
    cluster = Cluster(pre_vote=False)
    cluster.isolate(2)
    cluster[1].raw.campaign()
    cluster[2].raw.campaign()
    cluster.settle()
    assert (cluster[1].role, cluster[2].role) == (LEADER, CANDIDATE)
    cluster.heal()
    cluster.tick(1, 1)
    assert (cluster[2].role, cluster[2].leader, cluster[2].term) == (FOLLOWER, 1, 1)


def test_a_leader_in_the_minority_steps_down_and_the_others_elect_another() -> None:
    cluster = Cluster((1, 2, 3, 4, 5))
    cluster.elect(1)
    cluster.isolate(1, 2)
    cluster.tick(60)
    assert cluster[1].role is not LEADER
    assert cluster.leader().id in {3, 4, 5}
    cluster.heal()
    cluster.tick(30)
    assert {each.leader for each in cluster.hosts.values()} == {cluster.leader().id}


def test_a_candidate_with_a_longer_log_of_an_older_term_loses() -> None:
    cluster = Cluster(check_quorum=False, pre_vote=False)
    cluster.elect(1)
    cluster.isolate(1)
    cluster.propose(1, b"a", b"b", b"c")
    cluster.elect(2)
    cluster.propose(2, b"x")
    cluster.heal()
    cluster[1].raw.campaign()
    cluster.settle()
    cluster.tick(30)
    assert cluster.leader().id != 1
    assert all(each.data() == [b"x"] for each in cluster.hosts.values())


def test_a_self_vote_persisted_after_a_term_change_is_ignored() -> None:
    """A candidate counts its vote for itself only once that vote is persisted. By then it may follow a leader of a
    later term, and the vote must have no effect.
    """
    node = host(pre_vote=False)
    node.raw.campaign()
    node.begin()
    node.raw.step(heartbeat(2))
    node.finish()
    assert (node.role, node.leader, node.term) == (FOLLOWER, 2, 2)


# Transitions that cannot be


def test_illegal_role_transitions_raise_invariant_error() -> None:
    r = new_raft(config_of(1, storage_of(ConfState((1, 2, 3)))))
    with pytest.raises(InvariantError, match="without an election"):
        transitions.become_leader(r)
    transitions.become_candidate(r)
    transitions.become_leader(r)
    with pytest.raises(InvariantError, match="cannot become candidate"):
        transitions.become_candidate(r)
    with pytest.raises(InvariantError, match="cannot become pre-candidate"):
        transitions.become_pre_candidate(r)


def test_a_non_member_cannot_become_leader() -> None:
    r = new_raft(config_of(4, storage_of(ConfState((1, 2, 3)))))
    transitions.become_candidate(r)
    with pytest.raises(InvariantError, match="outside its configuration"):
        transitions.become_leader(r)


# What a timeout or a new role resets


def test_pre_candidate_asks_again_after_each_whole_timeout() -> None:
    node = host()
    timeout = node.raw.status().randomized_election_timeout
    assert [tick for tick in range(1, 3 * timeout + 1) if node.tick()] == [timeout, 2 * timeout, 3 * timeout]


def test_rejection_from_an_earlier_pre_vote_round_does_not_count_in_the_next() -> None:
    node = host(term=1)
    node.time_out()
    node.step(voted(1, reject=True, pre=True))
    node.time_out()
    node.step(voted(2, pre=True))
    assert (node.role, node.term) == (CANDIDATE, 2)


def test_learner_keeps_granting_pre_votes_once_its_leader_has_been_silent_for_a_timeout() -> None:
    node = host(voters=(2, 3), learners=(1,))
    node.step(heartbeat(1))
    node.time_out()
    assert node.step(vote_for(2, (0, 0), from_=3, pre=True)) == [voted(2, from_=1, to=3, pre=True)]


@pytest.mark.parametrize(("answering", "ticks"), [((), 10), ((2,), 20)])
def test_leader_checks_its_quorum_at_whole_timeouts_after_it_won(answering: tuple[int, ...], ticks: int) -> None:
    node = host(pre_vote=False)
    node.raw.campaign()
    node.tick(4)
    node.step(voted(1))
    node.step(*[acked(1, 1, from_=id) for id in answering])
    roles = []
    for _ in range(ticks):
        node.tick()
        roles.append(node.role)
    assert roles == [LEADER] * (ticks - 1) + [FOLLOWER]


def test_reelected_leader_waits_a_whole_interval_before_its_first_heartbeat() -> None:
    node = leader(heartbeat_tick=3)
    node.tick(2)
    node.step(heartbeat(2))
    elect(node)
    assert [tick for tick in range(1, 7) if of_type(node.tick(), MSG_HEARTBEAT)] == [3, 6]


def test_leader_that_loses_its_quorum_does_not_propose_to_leave_the_joint_configuration() -> None:
    node = leader((1,), conf_state=ConfState((1, 2, 3), (), (1, 4, 5), auto_leave=True))
    node.tick(9)
    assert node.tick() == []
    assert (node.role, node.last) == (FOLLOWER, 2)


def test_deposed_leader_exports_no_pending_change_and_no_refused_append() -> None:
    node = leader((1, 1))
    node.step(acked(0, 3))
    state = node.raw.export_state()
    assert (state.role, state.pending_conf_index, state.has_refused) == (FOLLOWER, 0, False)


def test_synchronous_ready_lists_vote_requests_before_the_answers_that_wait_for_the_disk() -> None:
    node = host(pre_vote=False)
    node.raw.step(append(1))
    node.raw.campaign()
    assert [(m.type, m.to) for m in node.take().messages] == [(MSG_VOTE, 2), (MSG_VOTE, 3), (MSG_APP_RESP, 2)]


def test_forget_leader_logs_only_if_there_was_one(caplog: pytest.LogCaptureFixture) -> None:
    node = host(logger=logging.getLogger("pyraft"))
    node.step(heartbeat(1))
    caplog.clear()
    with caplog.at_level(logging.INFO, "pyraft"):
        node.raw.forget_leader()
        node.raw.forget_leader()
    assert caplog.messages == ["1: forgets leader 2 of term 1"]
