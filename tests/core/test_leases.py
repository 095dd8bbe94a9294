"""Lease-based reads with clocks that agree: what a leader may rely on, and what a follower has promised."""

from __future__ import annotations

from typing import Any

import pytest
from harness import (
    Cluster,
    Host,
    acked,
    append,
    beat_back,
    change,
    follow,
    grants,
    hand_out,
    heartbeat,
    host,
    leader,
    of_type,
    snapshot_message,
    vote_for,
)

from pyraft import CampaignRefusal, MisuseError, ReadDroppedError, ReadOnlyOption, ReadState, Role
from pyraft.core.lease import LeaderLease, LeasePromise
from raftpb.enums import MSG_APP_RESP, MSG_HEARTBEAT, MSG_TIMEOUT_NOW, MSG_VOTE, MSG_VOTE_RESP
from raftpb.message import ConfState, Message, Snapshot, SnapshotMetadata

LEASES = ReadOnlyOption.ReadOnlyLeaseBased
LEADER = Role.StateLeader


def _lessor(**knobs: Any) -> Host:
    """A lone leader of three with leases, whose followers have its log."""
    node = leader(read_only_option=LEASES, lease_survives_restart=False, **knobs)
    node.step(acked(node.last, node.term, from_=2), acked(node.last, node.term, from_=3))
    return node


def _read(node: Host) -> list[ReadState]:
    """Ask, and give what is answered at once."""
    before = len(node.read_states)
    node.raw.read_index(b"read")
    node.settle()
    return node.read_states[before:]


def _beat(node: Host) -> bytes:
    """Let a tick pass, and give the context of the heartbeat that it brings."""
    return of_type(node.tick(), MSG_HEARTBEAT)[0].context


def test_before_a_quorum_has_answered_a_heartbeat_there_is_no_lease() -> None:
    assert _read(_lessor()) == []


def test_a_lease_runs_from_the_sending_of_the_heartbeat_that_was_answered() -> None:
    node = _lessor()
    first = _beat(node)
    for _ in range(6):
        _beat(node)
    node.step(beat_back(node.term, first))  # late: six ticks of the lease have passed
    assert [state.context for state in _read(node)] == [b"read"]
    node.raw.tick()
    assert [state.context for state in _read(node)] == [b"read"]
    node.raw.tick()
    assert _read(node) == []


def test_heartbeat_responses_renew_the_lease() -> None:
    node = _lessor()
    for _ in range(30):
        node.step(beat_back(node.term, _beat(node)))
        assert [state.index for state in _read(node)] == [node.commit]
    assert node.role is LEADER
    assert node.raw.basic_status().pending_reads == 0


def test_without_a_lease_a_read_waits_for_a_heartbeat_quorum() -> None:
    node = _lessor()
    node.raw.read_index(b"asked")
    context = of_type(node.settle(), MSG_HEARTBEAT)[0].context
    assert node.read_states == []
    node.step(beat_back(node.term, context))
    assert node.read_states == [ReadState(node.commit, b"asked")]


def test_with_bounded_lease_off_a_leader_serves_reads_before_any_heartbeat_response() -> None:
    node = _lessor(bounded_lease=False)
    assert [state.context for state in _read(node)] == [b"read"]


@pytest.mark.parametrize("transfers", [False, True], ids=["left alone", "with transfers that fail"])
def test_isolated_leader_serves_no_read_after_a_new_leader_is_elected(transfers: bool) -> None:
    """A leader that serves reads from a lease is cut off, and the other nodes elect a new leader. The old leader may
    not have stepped down yet: it checks for a quorum only once per election timeout, and each attempted leader transfer
    delays that check. Its lease must have expired anyway, so that it serves no stale read.
    """
    cluster = Cluster(read_only_option=LEASES, lease_survives_restart=False)
    old = cluster[1]
    old.raw.campaign()
    cluster.settle()
    cluster.tick(3)
    assert [state.index for state in _read(old)] == [old.commit]
    cluster.isolate(1)
    for round_ in range(60):
        if transfers and round_ % 9 == 0:
            old.raw.transfer_leader(2)
        cluster.tick(1)
        elected = any(cluster[other].role is LEADER for other in (2, 3))
        if elected and old.role is LEADER:
            assert _read(old) == []
    assert any(cluster[other].role is LEADER for other in (2, 3))


def test_heartbeat_that_renews_the_read_lease_does_not_count_against_max_pending_reads() -> None:
    node = _lessor(max_pending_reads=1)
    node.raw.tick()
    node.settle()
    assert node.raw.basic_status().pending_reads == 0
    node.raw.read_index(b"read")
    assert node.raw.basic_status().pending_reads == 1
    with pytest.raises(ReadDroppedError):
        node.raw.read_index(b"one too many")


def test_end_lease_suspends_lease_reads_until_a_heartbeat_sent_afterwards_is_answered() -> None:
    node = _lessor()
    node.step(beat_back(node.term, _beat(node)))
    earlier = _beat(node)
    assert _read(node) != []
    node.raw.end_lease()
    node.step(beat_back(node.term, earlier))
    assert _read(node) == []
    node.step(beat_back(node.term, _beat(node)))
    assert _read(node) != []


@pytest.mark.parametrize("transfer", ["running", "cancelled", "timed out"])
def test_lease_reads_do_not_resume_after_end_lease_in_a_term_where_timeout_now_was_sent(transfer: str) -> None:
    """Once a leader has sent MsgTimeoutNow, the transfer target may receive it at any later time and win votes despite
    the leader's read lease. The leader therefore cannot trust a new lease in that term.
    """
    node = _lessor()
    node.raw.transfer_leader(3)
    assert of_type(node.settle(), MSG_TIMEOUT_NOW)
    if transfer == "cancelled":
        node.raw.transfer_leader(1)
    for _ in range(25 if transfer == "timed out" else 1):
        node.step(beat_back(node.term, _beat(node)))
    node.raw.end_lease()
    node.step(beat_back(node.term, _beat(node)))
    assert node.role is LEADER
    assert _read(node) == []


@pytest.mark.parametrize(("ends", "runs"), [(True, False), (False, True)])
def test_msg_timeout_now_ends_the_lease_for_the_term(ends: bool, runs: bool) -> None:
    node = _lessor(lease_ends_with_transfer=ends)
    node.raw.transfer_leader(3)
    assert of_type(node.settle(), MSG_TIMEOUT_NOW)
    node.raw.transfer_leader(1)  # This cancels the transfer, but the target may still campaign.
    node.step(beat_back(node.term, _beat(node)))
    assert bool(_read(node)) is runs

    node.step(heartbeat(node.term + 1))
    # The leadership comes back without a tick, so the old term's lease has not expired.
    node.step(*grants(of_type(node.step(Message(MSG_TIMEOUT_NOW, 1, 2, node.term)), MSG_VOTE)))
    assert node.role is LEADER
    follow(node, 2, 3)
    assert _read(node) == []
    node.step(beat_back(node.term, _beat(node)))
    assert _read(node) != []


def test_transfer_to_a_target_that_first_catches_up_ends_the_lease() -> None:
    node = _lessor()
    node.step(beat_back(node.term, _beat(node)))
    assert _read(node) != []
    node.raw.propose(b"not yet on the target")
    node.raw.transfer_leader(3)
    assert not of_type(node.settle(), MSG_TIMEOUT_NOW)
    assert of_type(node.step(acked(node.last, node.term, from_=3)), MSG_TIMEOUT_NOW)
    node.raw.transfer_leader(1)  # This cancels the transfer, but the target may still campaign.
    assert _read(node) == []


# What a follower has promised


def _follower(**knobs: Any) -> Host:
    """A follower of node 2 in term 1 that keeps promises but has none to keep yet."""
    return host((1, 1), read_only_option=LEASES, **{"lease_survives_restart": False, **knobs})


def _later_term(node: Host) -> None:
    """Let the node learn of the next term, from a message that asks for no vote."""
    term = node.term + 1
    node.step(Message(MSG_APP_RESP, 1, 3, term, reject=True))
    assert (node.term, node.leader) == (term, 0)


def _votes(node: Host) -> bool:
    """Ask for a vote of the next term; True if it is granted, False if it is not answered."""
    answers = of_type(node.step(vote_for(node.term + 1, (9, 99), from_=3)), MSG_VOTE_RESP)
    assert all(not answer.reject for answer in answers)
    return bool(answers)


SNAPSHOT = Snapshot(b"", SnapshotMetadata(ConfState((1, 2, 3)), 9, 1))


@pytest.mark.parametrize(
    "message",
    [
        pytest.param(heartbeat(1), id="heartbeat"),
        pytest.param(append(1, (1, 2), []), id="append"),
        pytest.param(append(1, (1, 7), []), id="append that is refused"),
        pytest.param(snapshot_message(1, SNAPSHOT), id="snapshot"),
    ],
)
def test_follower_withholds_votes_for_an_election_timeout_after_a_leader_message(message: Message) -> None:
    node = _follower()
    assert node.raw.export_state().promise.ticks_left == 0
    node.step(message)
    for _ in range(9):
        node.raw.tick()
    _later_term(node)
    assert not _votes(node)
    node.raw.tick()
    assert _votes(node)


def test_heartbeat_of_an_earlier_term_does_not_make_a_follower_withhold_votes() -> None:
    node = _follower()
    _later_term(node)
    node.step(heartbeat(1))
    assert node.raw.export_state().promise.ticks_left == 0


@pytest.mark.parametrize("pre_vote", [False, True])
def test_candidate_steps_down_and_withholds_votes_after_a_heartbeat(pre_vote: bool) -> None:
    """A candidate receives a leader's heartbeat, becomes a follower and replies. The leader may base a read lease on
    that reply. A message of a later term then makes the follower forget the leader. The follower must still ignore vote
    requests, because the lease may still be running.
    """
    node = _follower(pre_vote=pre_vote)
    node.time_out()
    node.step(heartbeat(node.term))
    assert node.role is Role.StateFollower
    _later_term(node)
    assert not _votes(node)


def test_each_heartbeat_renews_the_followers_promise_not_to_vote() -> None:
    node = _follower()
    for _ in range(5):
        node.step(heartbeat(1))
        for _ in range(6):
            node.raw.tick()
    _later_term(node)
    assert not _votes(node)


@pytest.mark.parametrize("kind", ["learner", "removed"])
def test_demoted_or_removed_follower_keeps_its_promise_not_to_vote(kind: str) -> None:
    node = _follower()
    node.step(heartbeat(1))
    hand_out(node, change("l1" if kind == "learner" else "r1"))
    node.finish()
    _later_term(node)
    assert not _votes(node)


def test_follower_campaigns_and_answers_vote_requests_for_a_transfer_despite_the_leaders_lease() -> None:
    node = _follower()
    node.step(heartbeat(1))
    node.step(Message(MSG_TIMEOUT_NOW, 1, 2, 1))
    assert node.role is Role.StateCandidate
    node = _follower()
    node.step(heartbeat(1))
    (response,) = of_type(node.step(vote_for(2, (9, 99), b"CampaignTransfer", from_=3)), MSG_VOTE_RESP)
    assert not response.reject


def test_follower_withholding_votes_still_rejects_a_stale_pre_vote_with_its_current_term() -> None:
    """A follower that withholds votes to protect a leader's read lease still rejects a pre-vote of an old term. A
    rejection cannot elect anyone, and it tells the sender the current term.
    """
    node = _follower()
    node.step(heartbeat(1))
    _later_term(node)
    (answer,) = node.step(vote_for(1, (9, 99), from_=3, pre=True))
    assert (answer.reject, answer.term) == (True, node.term)


def test_campaign_is_refused_for_an_election_timeout_after_a_heartbeat_with_lease_reads() -> None:
    node = _follower()
    assert node.raw.campaign() is None
    node = _follower()
    node.step(heartbeat(1))
    assert node.raw.campaign() is CampaignRefusal.LEASE_PROMISED
    for _ in range(10):
        node.raw.tick()
    assert node.raw.campaign() is None


@pytest.mark.parametrize("keeps", [False, True])
def test_promise_lease_option_withholds_votes_even_without_lease_based_reads(keeps: bool) -> None:
    node = host((1, 1), promise_lease=keeps, lease_survives_restart=keeps)
    assert node.raw.campaign() is (CampaignRefusal.LEASE_MAY_RUN if keeps else None)
    node = host((1, 1), promise_lease=keeps, lease_survives_restart=False)
    node.step(heartbeat(1))
    # The promise not to vote must outlast `forget_leader`.
    node.raw.forget_leader()
    assert _votes(node) is not keeps


def test_follower_makes_no_promise_to_withhold_votes_without_lease_based_reads() -> None:
    node = host((1, 1))
    node.step(heartbeat(1))
    assert node.raw.export_state().promise.ticks_left == 0
    assert node.raw.campaign() is None


def test_forget_leader_is_refused_where_reads_are_answered_by_lease() -> None:
    with pytest.raises(MisuseError):
        _follower().raw.forget_leader()


# The two parts by themselves


def test_promise_not_to_vote_records_the_lease_holder_and_starts_with_the_full_lease_duration() -> None:
    promise = LeasePromise(3, False)
    assert not promise.is_running()
    promise.begin(2)
    assert (promise.ticks_left, promise.leader, promise.is_running()) == (3, 2, True)


def test_restarted_node_withholds_votes_for_a_full_lease_duration_although_it_knows_no_leader() -> None:
    promise = LeasePromise(3, True)
    assert (promise.ticks_left, promise.leader) == (3, 0)


def test_read_lease_expires_a_fixed_time_after_the_last_confirmed_heartbeat_was_sent() -> None:
    lease = LeaderLease(10, True, True, True)
    lease.add_round(1, 100)
    lease.add_round(4, 103)
    assert not lease.is_running(100)
    lease.confirm(3)
    assert [lease.is_running(now) for now in (100, 107, 108)] == [True, True, False]
    lease.confirm(4)
    assert [lease.is_running(now) for now in (108, 110, 111)] == [True, True, False]


def test_leader_starts_at_most_one_lease_renewal_per_tick_and_forgets_expired_renewals() -> None:
    lease = LeaderLease(4, True, True, True)
    for now in range(100):
        assert lease.needs_round(now)
        lease.add_round(now + 1, now)
        assert not lease.needs_round(now)
        assert len(lease.rounds) <= 2


def test_an_election_timeout_of_two_ticks_is_too_short_to_grant_a_lease() -> None:
    lease = LeaderLease(2, True, True, True)
    lease.add_round(1, 5)
    lease.confirm(1)
    assert not lease.is_running(5)


def test_late_answer_renews_the_lease_although_older_heartbeats_have_expired() -> None:
    node = _lessor()
    contexts = [_beat(node) for _ in range(9)]
    node.step(beat_back(1, contexts[1]))
    assert _read(node) == [ReadState(1, b"read")]
    node.tick()
    assert _read(node) == []


def test_exported_lease_holds_only_the_heartbeat_rounds_that_no_quorum_has_answered() -> None:
    node = _lessor()
    contexts = [_beat(node) for _ in range(4)]
    for answered, ticks in [(0, [2, 3, 4]), (2, [4]), (3, [])]:
        node.step(beat_back(1, contexts[answered]))
        assert [one.sent_at for one in node.raw.export_state().lease.rounds] == ticks


def test_single_voter_does_not_ask_its_learner_to_renew_a_lease() -> None:
    assert _beat(leader(voters=(1,), learners=(2,), read_only_option=LEASES, lease_survives_restart=False)) == b""


@pytest.mark.parametrize("promises", [True, False])
def test_vote_request_of_the_current_term_goes_unanswered_only_under_a_promise(promises: bool) -> None:
    node = host(read_only_option=LEASES, lease_survives_restart=False, lease_outlives_term=promises)
    node.step(heartbeat(1))
    answers = node.step(vote_for(1, (0, 0), from_=3))
    assert answers == ([] if promises else [Message(MSG_VOTE_RESP, 3, 1, 1, reject=True)])
