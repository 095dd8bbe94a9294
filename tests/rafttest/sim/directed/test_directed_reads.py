"""Scripted scenarios for ReadIndex and lease reads during restarts, leader changes and membership changes."""

from __future__ import annotations

import pytest
from directed import BOTH_WAYS, ON_OFF

from pyraft import CampaignRefusal, ReadOnlyOption, Role
from raftpb.enums import (
    MSG_APP,
    MSG_APP_RESP,
    MSG_HEARTBEAT,
    MSG_HEARTBEAT_RESP,
    MSG_PRE_VOTE,
    MSG_PRE_VOTE_RESP,
    MSG_READ_INDEX,
    MSG_TIMEOUT_NOW,
    MSG_VOTE,
    TRANSITION_JOINT_EXPLICIT,
)
from raftpb.message import ConfState
from rafttest.seeds.violation import Violation
from rafttest.sim.directed.manual_node import Knobs
from rafttest.sim.directed.schedule import FIRST, DirectedSchedule

LEASES: Knobs = {"read_only_option": ReadOnlyOption.ReadOnlyLeaseBased, "pre_vote": False}


def with_leases(knobs: Knobs) -> tuple[DirectedSchedule, int, int, int]:
    """A cluster that has elected somebody by itself and works, and who leads; the others."""
    told: Knobs = {**LEASES, **knobs}
    s = DirectedSchedule(3, **told)
    while not s.leaders():
        s.pass_time(1)
    s.pass_time(3)
    leader = s.leaders()[0]
    first, second = (n for n in (1, 2, 3) if n != leader)
    return s, leader, first, second


def read_stale_or_not(s: DirectedSchedule, old: int, new: int, on: bool) -> None:
    """`new` leads, and commits; `old` believes that it leads, and is asked for a read."""
    s.propose(new, b"new")
    s.run_until_idle()
    assert s.data(new) == [b"new"]
    s.read(old, b"r")
    if on:
        s.run_until_idle()
        assert s.answer(old, b"r") is None
        s.converge()
    else:
        with pytest.raises(Violation, match="S17: "):
            s.run_until_idle()


# Leases. The clocks of all nodes tick alike.


@ON_OFF
def test_restarted_follower_does_not_vote_during_the_lease_that_it_granted(on: bool) -> None:
    """A follower restarts during the leader's lease, and is then asked for its vote. It must not vote, because the
    leader still serves lease reads. With `lease_survives_restart` off, as in etcd raft, it votes and a stale read
    follows.
    """
    s, old, near, far = with_leases({"lease_survives_restart": on})
    s.part(old, far)
    s.hold(MSG_VOTE, from_=far)
    while s.status(far).term == s.status(old).term:
        s.pass_time(1)
    s.isolate(old)
    s.crash(near)
    s.restart(near)
    s.deliver(MSG_VOTE, to=near)
    s.run_until_idle()
    assert (s.leaders() == [min(old, far), max(old, far)]) is not on
    if on:
        s.read(old, b"r")
        s.run_until_idle()
        assert s.answer(old, b"r") == FIRST
        s.converge()
    else:
        read_stale_or_not(s, old, far, on)


@ON_OFF
def test_leader_serves_no_stale_lease_read_after_an_aborted_transfer(on: bool) -> None:
    """A leader aborts a leadership transfer, but its MsgTimeoutNow still arrives and starts an election in which voters
    ignore leases. The old leader must therefore stop trusting its lease, or it would serve stale reads.
    """
    s, old, target, _ = with_leases({"lease_ends_with_transfer": on})
    s.transfer(old, target)
    s.handle(old)
    late = s.drop(MSG_TIMEOUT_NOW)
    s.transfer(old, old)
    assert s.status(old).lead_transferee == 0
    s.pass_time(1)
    s.isolate(old)
    s.arrive(late[0])
    s.run_until_idle()
    assert s.leads(old)
    assert s.leads(target)
    read_stale_or_not(s, old, target, on)


@ON_OFF
def test_isolated_leaders_lease_expires_before_its_followers_can_elect_a_new_leader(on: bool) -> None:
    """Check-quorum can take two election timeouts to depose an isolated leader, but its followers may elect another
    after one. The leader's lease must therefore expire before it steps down, or it would serve stale reads.
    """
    s, old, new, _ = with_leases({"bounded_lease": on})
    s.pass_time(8)  # a round of check-quorum has just ended
    s.isolate(old)
    s.pass_time(10)
    s.campaign(new)
    s.run_until_idle()
    assert s.leads(old)
    assert s.leads(new)
    read_stale_or_not(s, old, new, on)


def promised_and_then_of_a_later_term(s: DirectedSchedule, old: int, near: int, far: int) -> None:
    """`near` grants a pre-vote, then hears from the leader `old`, and then learns that `far` is in a later term.

    Messages are late and overtake each other; nothing else is wrong.
    """
    s.isolate(old)
    s.hold(MSG_PRE_VOTE)
    s.hold(MSG_PRE_VOTE_RESP)
    s.hold(MSG_VOTE)
    s.pass_time(10)
    for n in (near, far):
        if s.status(n).soft_state.role is not Role.StatePreCandidate:
            s.campaign(n)
        s.handle(n)
    s.deliver(MSG_PRE_VOTE, from_=far, to=near)
    s.handle(near)
    s.heal()
    s.part(old, far)
    s.pass_time(1)
    assert s.status(near).soft_state.leader == old
    s.deliver(MSG_PRE_VOTE_RESP, from_=near, to=far)
    s.handle(far)
    s.deliver(MSG_PRE_VOTE, from_=near, to=far)
    s.handle(far)
    s.isolate(old)
    s.deliver(MSG_PRE_VOTE_RESP, from_=far, to=near)
    s.handle(near)
    assert s.status(near).term == s.status(far).term == s.status(old).term + 1


@ON_OFF
def test_follower_does_not_vote_during_a_lease_even_after_learning_a_higher_term(on: bool) -> None:
    """A follower requests pre-votes, then hears from its leader again and grants it a lease. A late rejection of the
    pre-vote raises the follower's term, and a candidate asks for its vote. The follower must not vote, because the old
    leader still serves lease reads. With `lease_outlives_term` off, as in etcd raft, it votes and a stale read follows.
    """
    s, old, near, far = with_leases({"pre_vote": True, "lease_outlives_term": on})
    promised_and_then_of_a_later_term(s, old, near, far)
    s.deliver(MSG_VOTE, from_=far, to=near)
    s.run_until_idle()
    assert s.leads(old)
    assert s.leads(far) is not on
    if on:
        s.read(old, b"r")
        s.run_until_idle()
        assert s.answer(old, b"r") == FIRST
        s.converge()
    else:
        read_stale_or_not(s, old, far, on)


@ON_OFF
@pytest.mark.parametrize("later", [False, True], ids=["same-term", "later-term"])
def test_follower_refuses_to_campaign_during_the_lease_that_it_granted(on: bool, later: bool) -> None:
    """A follower that grants its leader a lease promises to elect no other leader until the lease ends. Campaigning
    would break that promise, so `campaign()` must be refused until then.
    """
    s, old, near, far = with_leases({"pre_vote": later, "lease_outlives_term": on})
    if later:
        promised_and_then_of_a_later_term(s, old, near, far)
    else:
        s.isolate(old)
    s.release()
    s.mailbox.clear()
    refusal = s.campaign(near)
    assert refusal is (CampaignRefusal.LEASE_PROMISED if on else None)
    if on:
        s.pass_time(10, near, far)
        assert s.campaign(near) is not CampaignRefusal.LEASE_PROMISED


# What a leader knows


def test_new_leader_answers_a_read_only_after_committing_in_its_term() -> None:
    """A new leader holds an entry that its predecessor has applied, but does not know that the entry is committed. A
    read at its current commit index would miss that entry, so reads must wait for a commit in the new term.
    """
    s = DirectedSchedule(3)
    s.elect(1)
    s.propose(1, b"x")
    s.handle(1)
    s.deliver(to=2)
    s.handle(2)
    s.deliver(MSG_APP_RESP, to=1)
    s.apply(1)
    assert s.data(1) == [b"x"]
    s.crash(1)
    s.mailbox.clear()
    s.hold(MSG_APP_RESP, to=2)
    s.elect(2)
    s.read(2, b"r")
    s.run_until_idle()
    assert (s.status(2).commit, s.answer(2, b"r")) == (FIRST, None)
    s.release()
    s.run_until_idle()
    assert s.answer(2, b"r") == FIRST + 2
    s.converge()


@pytest.mark.parametrize("back", [False, True], ids=["deposed", "leads-again"])
def test_heartbeat_responses_from_before_a_leader_change_confirm_no_read(back: bool) -> None:
    """Leader 1 sends heartbeats to confirm a read, and node 2 takes over before the responses arrive. These late
    responses must confirm no read, whether node 1 is by then a follower or leads again with a new read pending.
    """
    s = DirectedSchedule(3)
    s.elect(1)
    s.read(1, b"old")
    s.handle(1)
    s.pause(1)
    s.deliver(to=2)
    s.deliver(to=3)
    s.handle(2, 3)
    late = s.drop(to=1)
    s.elect(2)
    s.propose(2, b"x")
    s.run_until_idle()
    s.resume(1)
    s.run_until_idle()
    s.pass_time(1)
    assert [read.context for read in s.node(1).aborted] == [b"old"]
    if back:
        s.elect(1)
        s.isolate(1)
        s.read(1, b"new")
        s.run_until_idle()
    for m in late:
        s.arrive(m)
    s.run_until_idle()
    assert s.node(1).answers == {}
    s.converge()


def test_read_in_a_joint_configuration_needs_majorities_of_both_outgoing_and_incoming_voters() -> None:
    """Leader 1 enters a joint configuration to replace voters 2 and 3 with 4 and 5. Nodes 2 and 3 are cut off before
    they learn that the change is committed. As a majority of the old voters, they elect node 2 and commit a new entry.
    Node 1 then gets a read, which only nodes 4 and 5 confirm. It must not answer, because the read would miss the new
    entry. After the cluster has healed, a read that only the old voters confirm must wait for nodes 4 and 5 too.
    """
    s = DirectedSchedule(3, spares=2)
    s.elect(1)
    s.change(1, "v4 v5 r2 r3", TRANSITION_JOINT_EXPLICIT)
    s.handle(1)
    s.deliver(to=2)
    s.deliver(to=3)
    s.handle(2, 3)
    s.deliver(to=1)
    for n in (2, 3):
        s.part(1, n)
        s.hold(from_=n, to=4)
        s.hold(from_=n, to=5)
    s.pass_time(2, 1)
    assert s.node(1).conf == s.node(4).conf == s.node(5).conf
    assert s.node(1).conf.voters_outgoing == (1, 2, 3)
    s.elect(2)
    assert s.leaders() == [1, 2]
    assert s.status(2).commit > s.status(1).commit
    s.read(1, b"r")
    s.pass_time(1, 1)
    assert s.answer(1, b"r") is None
    s.converge()
    (leader,) = s.leaders()
    s.isolate(4)
    s.isolate(5)
    s.read(leader, b"later")
    s.pass_time(1, leader)
    assert s.answer(leader, b"later") is None
    s.heal()
    s.pass_time(1, leader)
    assert s.answer(leader, b"later") == s.status(leader).commit


# Copies


def test_duplicated_read_index_request_is_answered_once() -> None:
    """Follower 2 forwards a read request to leader 1 and gets its answer. Node 2 is then elected leader. A network
    duplicate of the old request reaches node 1, which is now a follower and forwards it to node 2. Node 2 must drop
    this request of its own, or the same read would be answered twice.
    """
    s = DirectedSchedule(3)
    s.elect(1)
    s.read(2, b"r")
    s.handle(2)
    copies = s.duplicate(MSG_READ_INDEX)
    s.drop(MSG_READ_INDEX)
    s.arrive(copies[0])
    s.run_until_idle()
    s.pass_time(1)
    assert s.answer(2, b"r") == FIRST
    s.elect(2)
    s.arrive(copies[0])
    s.run_until_idle()
    s.pass_time(2)
    assert s.status(2).anomalies.dropped_reads == 1
    s.converge()


# Quorums that shrink while a read waits


@BOTH_WAYS
@ON_OFF
@pytest.mark.parametrize("asks", [1, 2], ids=["leader", "follower"])
def test_pending_read_is_answered_when_the_leader_becomes_the_only_voter(
    asks: int, on: bool, asynchronous: bool
) -> None:
    """A read is waiting for a heartbeat response when the leader's only follower is removed. No follower is left to
    confirm the read, so the leader, now a quorum by itself, must answer it.
    """
    s = DirectedSchedule(2, async_storage_writes=asynchronous, recheck_reads=on)
    s.elect(1)
    s.hold(MSG_HEARTBEAT)
    s.change(1, "r2")
    s.handle(1)
    s.read(asks, b"r")
    s.handle(asks)
    if asks == 2:
        s.deliver(MSG_READ_INDEX)
        s.handle(1)
    s.run_until_idle()
    assert s.node(1).conf == ConfState((1,))
    s.mailbox.clear()
    s.pass_time(60, 1)
    assert s.answer(asks, b"r") == (FIRST if on else None)
    assert s.status(1).pending_reads == (0 if on else 1)
    s.read(1, b"next")
    s.run_until_idle()
    assert s.answer(1, b"next") == FIRST + 1
    if on:
        s.release()
        s.converge()


@ON_OFF
def test_pending_read_is_answered_when_a_removal_makes_its_acknowledgements_a_quorum(on: bool) -> None:
    """A leader of five voters has two pending reads: one follower has confirmed the first, and none the second. When
    the group shrinks to three voters, the first read has a quorum and must be answered, while the second must keep
    waiting.
    """
    s = DirectedSchedule(5, recheck_reads=on)
    s.elect(1)
    s.change(1, "r4 r5", TRANSITION_JOINT_EXPLICIT)
    s.run_until_idle()
    s.change(1, "")
    s.handle(1)
    s.hold(MSG_HEARTBEAT)
    s.read(1, b"first")
    s.handle(1)
    s.deliver(MSG_HEARTBEAT, to=3)
    s.handle(3)
    s.deliver(MSG_HEARTBEAT_RESP)
    s.read(1, b"second")
    s.handle(1)
    assert s.answer(1, b"first") is None
    s.deliver(MSG_APP)
    s.handle(2, 3, 4, 5)
    s.deliver(MSG_APP_RESP)
    s.handle(1)
    assert s.node(1).conf == ConfState((1, 2, 3))
    assert s.answer(1, b"first") == (FIRST + 1 if on else None)
    assert s.answer(1, b"second") is None
    s.release()
    s.run_until_idle()
    assert s.answer(1, b"first") == s.answer(1, b"second") == FIRST + 1
    s.converge()


@BOTH_WAYS
def test_deposed_leader_does_not_answer_a_pending_read_after_committing_a_removal(asynchronous: bool) -> None:
    """Leader 1 replicates the removal of node 4, and is isolated before the acknowledgements arrive. The others elect
    node 2 and commit a write. Node 1 still believes that it leads, and accepts a read. The delayed acknowledgements
    then arrive, and it commits the removal. It must not answer the read, which no other voter has confirmed and which
    would miss the write.
    """
    s = DirectedSchedule(4, async_storage_writes=asynchronous, check_quorum=False)
    s.elect(1)
    s.change(1, "r4")
    s.handle(1)
    s.drop(MSG_APP, to=4)
    s.deliver(MSG_APP)
    s.handle(2, 3)
    late = s.drop(MSG_APP_RESP)
    s.isolate(1)
    s.elect(2)
    s.propose(2, b"new")
    s.run_until_idle()
    s.read(1, b"r")
    s.handle(1)
    for m in late:
        s.arrive(m)
    s.handle(1)
    assert s.node(1).conf == ConfState((1, 2, 3))
    assert s.answer(1, b"r") is None
    s.heal()
    s.converge()
    assert s.answer(1, b"r") is None
