"""`Config.commit_in_votes`: which election messages carry the commit index, and how their receiver uses it."""

from __future__ import annotations

import pytest
from harness import Cluster, append, change, heartbeat, host, leader, log_of, of_type, only, rejected, vote_for, voted

from pyraft import Role
from raftpb.codec import encode_conf_change_v2
from raftpb.enums import ENTRY_CONF_CHANGE_V2, MSG_HEARTBEAT, MSG_PRE_VOTE, MSG_VOTE
from raftpb.message import Entry

ON_OFF = pytest.mark.parametrize("on", [True, False], ids=["on", "off"])
BOTH_KINDS = pytest.mark.parametrize("pre", [True, False], ids=["pre-vote", "vote"])


def telling(m, term, commit):
    m.reject_hint, m.commit = term, commit
    return m


def told(m):
    return m.reject_hint, m.commit


@ON_OFF
@BOTH_KINDS
def test_vote_requests_and_rejections_carry_the_commit_index_and_its_term(pre, on):
    expected = (2, 3) if on else (0, 0)
    node = host((1, 2, 2, 3), commit=3, pre_vote=pre, commit_in_votes=on)
    assert told(only(node.step(vote_for(4, (1, 1), pre=pre)))) == expected
    node.raw.campaign()
    assert [told(m) for m in of_type(node.settle(), MSG_PRE_VOTE, MSG_VOTE)] == [expected, expected]


def test_the_rejection_of_a_stale_pre_vote_carries_the_commit_index():
    node = host((1, 2, 2, 3), commit=3)
    assert told(only(node.step(vote_for(2, (1, 1), pre=True)))) == (2, 3)


@BOTH_KINDS
def test_a_granted_vote_neither_carries_nor_advances_the_commit_index(pre):
    assert told(only(host((1, 2), commit=2).step(vote_for(3, (2, 2), pre=pre)))) == (0, 0)
    node = host((1, 2), pre_vote=pre, voters=(1, 2, 3, 4, 5))
    node.raw.campaign()
    node.settle()
    node.step(telling(voted(3, pre=pre), 2, 2))
    assert (node.commit, node.term) == (0, 2 if pre else 3)


@ON_OFF
@BOTH_KINDS
@pytest.mark.parametrize("term", [3, 5, 7], ids=["earlier", "same", "later"])
def test_a_vote_request_or_rejection_of_any_term_advances_the_commit_index(term, pre, on):
    for m in (vote_for(term, (2, 3), pre=pre), voted(term, True, pre=pre)):
        node = host((1, 2, 2), term=5, commit_in_votes=on)
        node.step(telling(m, 2, 2))
        assert [entry.index for entry in node.applied] == ([1, 2] if on else [])


@pytest.mark.parametrize("position", [(3, 3), (1, 3), (2, 4), (0, 3), (0, 0), (1, 1)], ids=str)
def test_a_pre_vote_with_a_stale_or_mismatched_commit_index_changes_neither_commit_nor_term(position):
    node = host((1, 2, 2), commit=1)
    node.step(telling(vote_for(7, (3, 9), pre=True), *position))
    assert (node.commit, node.term) == (1, 2)


def test_a_node_that_learns_a_commit_index_from_a_pre_vote_adopts_the_term_of_the_sender():
    """A node in term 2 receives a pre-vote request from a node in term 3, which says that entry 2 is committed. The
    receiver commits its entry 2. The stale leader of term 2, which has a different entry 2, then sends it an append.
    The receiver must have moved to term 3 by then, or it would acknowledge index 2 to that leader.
    """
    node = host((1, 1), term=2)
    granted = only(node.step(telling(vote_for(4, (3, 3), pre=True), 1, 2)))
    assert (granted.term, granted.reject) == (4, False)
    assert (node.commit, node.term, node.vote) == (2, 3, 0)
    answer = only(node.step(append(2, (1, 1), from_=3)))
    assert (answer.term, answer.index) == (3, 0)
    node.step(append(2, (1, 1), log_of((2,), 2), from_=3))
    assert not node.raw.status().foreign_log_suspected


def test_a_pre_vote_ignored_under_a_live_leader_does_not_advance_the_commit_index():
    node = host((1, 1))
    node.step(heartbeat(1, from_=3))
    assert node.step(telling(vote_for(4, (3, 3), pre=True), 1, 2)) == []
    assert (node.commit, node.term, node.leader) == (0, 1, 3)


def test_a_leader_takes_a_commit_index_from_votes_only_after_stepping_down():
    node = leader((1, 1), check_quorum=False)
    node.step(telling(voted(2, True), 1, 2))
    assert (node.role, node.commit) == (Role.StateLeader, 0)
    node.step(telling(vote_for(4, (3, 4), pre=True), 1, 2))
    assert (node.role, node.term, node.commit) == (Role.StateFollower, 3, 2)


@BOTH_KINDS
@pytest.mark.parametrize("commit", [1, 2], ids=["a write", "a change"])
def test_a_candidate_steps_down_when_a_vote_rejection_commits_a_conf_change(commit, pre):
    node = host((1,), pre_vote=pre)
    node.storage.append([Entry(ENTRY_CONF_CHANGE_V2, 1, 2, encode_conf_change_v2(change("v4")))])
    node = node.restart()
    node.raw.campaign()
    node.settle()
    before = node.role
    node.raw.step(telling(voted(node.term, True, pre=pre), 1, commit))
    assert (node.commit, node.role) == (commit, before if commit == 1 else Role.StateFollower)
    node.step(voted(2, from_=3, pre=pre))
    assert (node.role is Role.StateFollower) == (commit == 2)


def elects(cluster):
    for _ in range(100):
        cluster.tick()
        if any(node.role is Role.StateLeader for node in cluster.hosts.values()):
            return True
    return False


def commit_unheard(cluster, steps, holders, longer):
    """Node 1 commits a change that `holders` have. Only `longer` get the next entry, and nobody hears of the commit."""
    first = cluster.elect(1)
    first.raw.propose_conf_change(change(steps))
    acks = [ack for m in first.settle() if m.to in holders for ack in cluster[m.to].step(m)]
    first.raw.propose(b"x")
    for m in first.settle():
        if m.to in longer:
            cluster[m.to].step(m)
    first.step(*acks)


@ON_OFF
def test_commit_in_votes_lets_the_last_voter_win_after_the_leader_removed_itself(on):
    cluster = Cluster((1, 2), commit_in_votes=on)
    commit_unheard(cluster, "r1", holders=(2,), longer=())
    assert elects(cluster) == on


@ON_OFF
def test_commit_in_votes_allows_an_election_when_a_learner_missed_its_promotion(on):
    cluster = Cluster((1, 2, 3), (4,), commit_in_votes=on)
    commit_unheard(cluster, "v4 r3", holders=(3, 4), longer=(4,))
    cluster[3].step(*[m for m in of_type(cluster[1].tick(), MSG_HEARTBEAT) if m.to == 3])
    del cluster.hosts[1]
    assert elects(cluster) == on


def test_follower_that_learns_of_a_committed_change_from_a_vote_request_keeps_its_leader():
    node = host()
    node.step(append(1, entries=[Entry(ENTRY_CONF_CHANGE_V2, 1, 1, encode_conf_change_v2(change("l4")))]))
    node.step(telling(vote_for(1, (1, 1), from_=3), 1, 1))
    assert (node.commit, node.leader) == (1, 2)


def test_commit_index_in_a_rejected_append_is_not_adopted():
    node = host((1, 1))
    node.step(telling(rejected(2, 1), 1, 2))
    assert node.commit == 0
