"""Scripted election scenarios with late and duplicated votes, cut links, and leaders in different terms."""

from __future__ import annotations

import pytest
from directed import BOTH_WAYS, ON_OFF, plain

from pyraft import CampaignRefusal, Role
from raftpb.enums import (
    MSG_APP,
    MSG_APP_RESP,
    MSG_PRE_VOTE,
    MSG_PRE_VOTE_RESP,
    MSG_SNAP,
    MSG_VOTE,
    MSG_VOTE_RESP,
    MessageType,
)
from raftpb.message import Message
from rafttest.seeds.violation import Violation
from rafttest.sim.directed.manual_node import Knobs
from rafttest.sim.directed.schedule import DirectedSchedule

# Votes that come late, twice, or for somebody who has forgotten that it asked


@pytest.mark.parametrize("copies", [1, 4])
def test_duplicated_vote_response_counts_once(copies: int) -> None:
    """A candidate among five voters has its own vote and one other. If it counted duplicates of that other vote, it
    would win without a majority.
    """
    s = DirectedSchedule(5, **plain())
    s.campaign(1)
    s.handle(1)
    for n in (3, 4, 5):
        s.drop(MSG_VOTE, to=n)
    s.deliver(MSG_VOTE, to=2)
    s.handle(2)
    for _ in range(copies):
        s.duplicate(MSG_VOTE_RESP, from_=2)
    s.run_until_idle()
    assert s.leaders() == []
    assert s.status(1).soft_state.role is Role.StateCandidate
    s.converge()


@pytest.mark.parametrize("pre_vote", [False, True], ids=["votes", "pre-votes"])
@pytest.mark.parametrize(
    ("kind", "refused"),
    [(MSG_APP_RESP, False), (MSG_VOTE, False), (MSG_PRE_VOTE, False), (MSG_PRE_VOTE_RESP, True)],
    ids=["acknowledgement", "vote", "pre-vote", "pre-vote refused"],
)
def test_message_with_a_near_maximum_term_does_not_raise_the_receivers_term(
    kind: MessageType, refused: bool, pre_vote: bool
) -> None:
    """A leader and a follower each receive a message whose term is close to the largest possible. If either adopted
    that term, it would spread to all nodes and leave no terms for later elections.
    """
    s = DirectedSchedule(3, pre_vote=pre_vote)
    s.elect(1)
    term = s.status(1).term
    for to in (1, 2):
        s.arrive(Message(kind, to, 3, 2**62 - 1, reject=refused, context=b"CampaignTransfer"))
        s.run_until_idle()
        assert (s.status(to).term, s.status(to).term_jump) == (term, True)
    assert s.leads(1)
    s.elect(2)
    assert s.status(2).term == term + 1
    s.converge()


@pytest.mark.parametrize("restarted", [False, True], ids=["same-life", "restarted"])
def test_a_vote_of_an_older_term_does_not_count(restarted: bool) -> None:
    """Node 2's vote of term 2 reaches node 1 during its campaign for term 3. In term 3, node 2 votes for node 3, so
    counting the old vote would give two leaders.
    """
    s = DirectedSchedule(3, **plain())
    s.campaign(1)
    s.handle(1)
    s.drop(MSG_VOTE, to=3)
    s.deliver(MSG_VOTE, to=2)
    s.handle(2)
    late = s.drop(MSG_VOTE_RESP, from_=2)
    if restarted:
        s.crash(1)
        s.restart(1)
    s.campaign(1)
    s.handle(1)
    s.drop(MSG_VOTE, from_=1)
    s.isolate(1)
    s.campaign(3)  # for term 2, which 2 has promised to 1
    s.run_until_idle()
    s.elect(3)
    assert s.status(1).term == s.status(3).term == 3
    s.arrive(late[0])
    s.handle(1)
    assert s.leaders() == [3]
    s.converge()


def test_restarted_candidate_stays_follower_when_a_vote_from_before_its_crash_arrives() -> None:
    s = DirectedSchedule(3, **plain())
    s.campaign(1)
    s.handle(1)
    s.drop(MSG_VOTE, to=3)
    s.deliver(MSG_VOTE, to=2)
    s.handle(2)
    s.crash(1)
    s.restart(1)
    s.deliver(MSG_VOTE_RESP, to=1)
    assert (s.status(1).term, s.status(1).soft_state.role) == (2, Role.StateFollower)
    s.converge()


@pytest.mark.parametrize(
    ("hold", "forgives", "invariant"),
    [(True, [], ""), (False, [], "S3"), (False, ["S3"], "S8")],
    ids=["on", "off", "harm"],
)
def test_persist_before_vote_request_keeps_a_node_that_lost_entries_from_winning_on_pre_crash_votes(
    hold: bool, forgives: list[str], invariant: str
) -> None:
    """A node campaigns while it is still writing a committed entry to disk. If it sends MsgVote at once, as etcd raft
    does, a peer grants a vote for a log with that entry. The node then crashes, loses both the entry and its new term,
    and campaigns for the same term again. The earlier vote arrives and elects it without the entry.
    `persist_before_vote_request` must prevent this by holding MsgVote back until term and vote are durable.
    """
    own: dict[int, Knobs] = {1: {"persist_before_vote_request": hold}}
    s = DirectedSchedule(3, forgives=forgives, own=own, **plain(async_storage_writes=True))
    s.elect(3)
    s.propose(3, b"a")
    s.handle(3)
    s.deliver(MSG_APP)
    s.handle(2)
    s.deliver(MSG_APP_RESP, from_=2)
    s.handle(3)
    assert s.data(3) == [b"a"]
    s.ready(1)
    s.hold()

    def go_on() -> None:
        s.campaign(1)
        s.ready(1)
        assert [m.to for m in s.mailbox if m.type is MSG_VOTE] == ([] if hold else [2, 3])
        if not hold:
            s.deliver(MSG_VOTE, to=2)
            s.handle(2)
        s.crash(1)
        s.restart(1)
        s.campaign(1)
        s.run_until_idle()
        if not hold:
            s.deliver(MSG_VOTE_RESP, from_=2, to=1)

    if invariant:
        with pytest.raises(Violation, match=f"{invariant}: "):
            go_on()
        return
    go_on()
    s.deliver(MSG_VOTE, from_=1)
    s.handle(2, 3)
    s.deliver(MSG_VOTE_RESP)
    assert not s.leads(1)
    s.converge()
    assert s.data(1) == [b"a", b"converged"]


# Links


@ON_OFF
def test_one_cut_link_does_not_depose_the_leader_with_pre_vote_and_check_quorum(on: bool) -> None:
    """The link between leader 1 and node 2 is cut, while node 3 reaches both. With pre-vote and check-quorum, node 1
    must stay leader. Without them, node 2 disrupts it by raising the term.
    """
    s = DirectedSchedule(3, pre_vote=on, check_quorum=on)
    s.elect(1)
    s.part(1, 2)
    s.pass_time(100)
    assert (s.leaders() == [1] and s.status(3).term == 2) is on
    if on:
        s.propose(1, b"x")
        s.run_until_idle()
        assert s.data(1) == s.data(3) == [b"x"]
    s.converge()


def test_leader_that_can_send_but_not_receive_is_replaced() -> None:
    s = DirectedSchedule(3)
    s.elect(1)
    s.cut(to=1)
    s.pass_time(40)
    assert len(s.leaders()) == 1
    assert s.leaders() != [1]
    s.propose(s.leaders()[0], b"x")
    s.run_until_idle()
    assert s.data(2) == s.data(3) == [b"x"]
    s.converge()


def test_isolated_old_leader_commits_nothing_and_answers_no_read() -> None:
    s = DirectedSchedule(3)
    s.elect(1)
    s.isolate(1)
    s.elect(2)
    assert s.leaders() == [1, 2]
    s.propose(1, b"old")
    s.propose(2, b"new")
    s.read(1, b"r")
    s.run_until_idle()
    assert (s.data(1), s.data(2), s.data(3)) == ([], [b"new"], [b"new"])
    assert s.answer(1, b"r") is None
    s.converge()
    assert s.data(1) == [b"new", b"converged"]
    assert [read.context for read in s.node(1).aborted] == [b"r"]


# Those who must be answered, or must answer, lest nobody is ever elected


def test_cluster_converges_after_an_isolated_candidate_rejoins_with_a_higher_term() -> None:
    """An isolated node raises its term and then rejoins. Its peers ignore its vote requests while they have a leader,
    and it ignores that leader's older term. To end this stalemate, it must tell the leader of its higher term in a
    MsgAppResp.
    """
    s = DirectedSchedule(3, pre_vote=False)
    s.elect(1)
    s.isolate(3)
    s.pass_time(40, 3)
    assert s.status(3).term > s.status(1).term
    s.converge()


def test_rejection_of_a_lower_term_pre_vote_lets_the_node_with_the_longest_log_win() -> None:
    """Two nodes are left running: node 3 has the higher term, but only node 2 has a log that can win. Node 3 must
    reject node 2's pre-vote instead of ignoring it, because only the rejection tells node 2 which term to campaign for.
    """
    s = DirectedSchedule(3, own={3: {"pre_vote": False}})
    s.elect(1)
    s.isolate(3)
    s.propose(1, b"x")
    s.pass_time(40, 3)
    s.crash(1, 3)
    s.own.clear()
    s.heal()
    s.restart(3)
    assert s.status(3).term > s.status(2).term
    s.pass_time(60)
    assert s.leaders() == [2]
    s.converge()


def test_pre_candidate_grants_votes_despite_recent_contact_with_the_leader() -> None:
    """The leader of three nodes crashes, and node 2 becomes a pre-candidate whose requests are lost. Node 3 then
    campaigns and needs node 2's vote, which node 2 must grant although it has recently heard from the old leader.
    """
    s = DirectedSchedule(3)
    s.elect(1)
    s.pass_time(1)
    s.crash(1)
    s.campaign(2)
    s.handle(2)
    s.drop(MSG_PRE_VOTE)
    s.forget_leader(3)
    s.campaign(3)
    s.run_until_idle()
    assert s.leaders() == [3]
    s.converge()


def test_learner_that_missed_its_own_promotion_still_votes() -> None:
    """An isolated learner does not hear that it was promoted to be the third voter. When the leader crashes, no quorum
    is left without it, so it must vote although it still believes that it is a learner.
    """
    s = DirectedSchedule(2, learners=1)
    s.elect(1)
    s.isolate(3)
    s.change(1, "v3")
    s.pass_time(1)
    assert s.node(2).conf.voters == (1, 2, 3)
    assert s.status(3).is_learner
    s.crash(1)
    s.heal()
    s.elect(2)
    s.pass_time(2)
    assert s.node(3).conf.voters == (1, 2, 3)
    s.converge()


@BOTH_WAYS
def test_node_does_not_campaign_while_a_received_snapshot_is_unwritten(asynchronous: bool) -> None:
    """A follower has some committed entries only in a received snapshot that is not yet on disk. It must not campaign,
    because it would lose those entries if it won and then crashed.
    """
    s = DirectedSchedule(3, async_storage_writes=asynchronous)
    s.elect(1)
    s.isolate(3)
    s.propose(1, b"a", b"b")
    s.run_until_idle()
    s.compact(1)
    s.heal()
    s.tick(1)
    s.hold(MSG_SNAP)
    s.run_until_idle()
    s.deliver(MSG_SNAP, to=3)
    s.ready(3)
    s.crash(1)
    s.forget_leader(2)
    assert s.campaign(3) is CampaignRefusal.SNAPSHOT_PENDING
    s.pause(1, 2)
    s.tick(3, 40)
    assert s.status(3).soft_state.role is Role.StateFollower
    s.crash(3)
    s.restart(3)
    assert s.data(3) == []
    s.converge()
