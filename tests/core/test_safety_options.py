"""The options that make a node safer than etcd raft, each tested on and off."""

from __future__ import annotations

from typing import Any

import pytest
from harness import (
    Cluster,
    Host,
    acked,
    append,
    beat_back,
    elect,
    follow,
    heartbeat,
    host,
    leader,
    log_of,
    of_type,
    only,
    rejected,
    snapshot_message,
    vote_for,
    voted,
)

from pyraft import AbortedRead, CampaignRefusal, NullLogger, ReadDropReason, ReadOnlyOption, ReadState, Role
from raftpb.enums import (
    MSG_APP,
    MSG_APP_RESP,
    MSG_HEARTBEAT,
    MSG_READ_INDEX,
    MSG_STORAGE_APPEND,
    MSG_TIMEOUT_NOW,
    MSG_VOTE,
)
from raftpb.message import ConfState, Entry, Message, Snapshot, SnapshotMetadata

FOLLOWER, CANDIDATE, LEADER, PRE_CANDIDATE = (
    Role.StateFollower,
    Role.StateCandidate,
    Role.StateLeader,
    Role.StatePreCandidate,
)
LEASE_BASED = ReadOnlyOption.ReadOnlyLeaseBased
ON_OFF = pytest.mark.parametrize("on", [True, False], ids=["on", "off"])


def position(number: int) -> bytes:
    return number.to_bytes(8, "little")


# persist_before_vote_request: asynchronously, a request for votes waits until term and vote are durable


@ON_OFF
def test_persist_before_vote_request_holds_vote_requests_until_the_write(on: bool) -> None:
    node = host(async_storage_writes=True, pre_vote=False, persist_before_vote_request=on)
    node.raw.campaign()
    ready = node.begin()
    requests = of_type(ready.messages, MSG_VOTE)
    held = of_type(only(of_type(ready.messages, MSG_STORAGE_APPEND)).responses, MSG_VOTE)
    assert [m.to for m in (held if on else requests)] == [2, 3]
    assert (requests if on else held) == []
    assert {m.term for m in requests + held} == {1}


@ON_OFF
def test_persist_before_vote_request_prevents_winning_with_pre_crash_votes(on: bool) -> None:
    """A candidate requests votes before its new term and its latest entries are on disk, and a voter grants one. The
    candidate crashes, loses both, and so campaigns for the same term again. The old vote then arrives and elects it,
    although it lacks committed entries. `persist_before_vote_request` must prevent this by delaying vote requests until
    the disk write has finished.
    """
    knobs: dict[str, Any] = {"pre_vote": False, "check_quorum": False, "async_storage_writes": True}
    node = host((1,), persist_before_vote_request=on, **knobs)
    voter = host((1,), id=2, **knobs)
    entries = append(1, (1, 1), log_of([1, 1], 2), from_=3)
    node.raw.step(entries)
    node.begin()  # the write does not end before the crash
    entries.to = 2
    voter.step(entries)  # with node 3 it has committed them
    node.raw.campaign()
    sent = of_type(node.begin().messages, MSG_VOTE)
    answers = [answer for m in sent if m.to == 2 for answer in voter.step(m)]

    node = node.restart()
    assert (node.term, node.last) == (1, 1)
    node.raw.campaign()
    node.settle()
    for answer in answers:
        node.step(answer)
    assert (node.role is LEADER) is not on
    if on:
        assert answers == []
        assert only(voter.step(vote_for(2, (1, 1), from_=1, to=2))).reject
    else:
        assert node.last == 2  # committed entries are lost


def test_without_async_writes_vote_requests_come_in_a_ready_with_must_sync_set() -> None:
    node = host(pre_vote=False, persist_before_vote_request=True)
    node.raw.campaign()
    ready = node.raw.ready()
    assert ready.must_sync
    assert len(of_type(ready.messages, MSG_VOTE)) == 2


# lease_survives_restart: a lease granted before the start may still be running


def restarted(on: bool, **knobs: Any) -> Host:
    return host((1,), read_only_option=LEASE_BASED, lease_survives_restart=on, **knobs)


@ON_OFF
@pytest.mark.parametrize("pre", [False, True], ids=["vote", "pre-vote"])
def test_restarted_node_withholds_votes_for_an_election_timeout_if_leases_survive_restarts(on: bool, pre: bool) -> None:
    node = restarted(on)
    node.tick(9)
    assert len(node.step(vote_for(2, (1, 1), pre=pre))) == (0 if on else 1)
    node.tick(1)
    assert not only(node.step(vote_for(3, (1, 1), from_=3, pre=pre))).reject


@ON_OFF
def test_restarted_node_cannot_campaign_for_an_election_timeout_if_leases_survive_restarts(on: bool) -> None:
    node = restarted(on)
    assert node.raw.campaign() is (CampaignRefusal.LEASE_MAY_RUN if on else None)
    node = restarted(on)
    node.tick(10)
    assert node.raw.campaign() is None


def test_just_restarted_node_campaigns_and_votes_in_a_leader_transfer_despite_a_possible_lease() -> None:
    node = restarted(True)
    node.step(heartbeat(1))
    node.step(Message(MSG_TIMEOUT_NOW, 1, 2, 1))
    assert node.role is CANDIDATE
    node = restarted(True)
    assert not only(node.step(vote_for(2, (1, 1), b"CampaignTransfer"))).reject


def test_restarted_node_campaigns_on_election_timeout_even_if_leases_survive_restarts() -> None:
    """With `lease_survives_restart`, a restarted node waits before it campaigns, because a leader may still hold a read
    lease. That wait is no longer than the shortest election timeout. The node must therefore still campaign at its
    first election timeout.
    """
    node = restarted(True, election_tick=2, heartbeat_tick=1)
    node.time_out()
    assert node.role is PRE_CANDIDATE


def test_restarted_node_may_campaign_at_once_when_lease_reads_are_off() -> None:
    node = host((1,), lease_survives_restart=True)
    assert node.raw.campaign() is None


@ON_OFF
def test_follower_restart_does_not_break_the_leaders_lease_if_leases_survive_restarts(on: bool) -> None:
    """Both followers restart while their isolated leader still holds a read lease. If they elected a new leader at
    once, the old one would answer reads with a stale index.
    """
    cluster = Cluster(read_only_option=LEASE_BASED, lease_survives_restart=on, pre_vote=False)
    for each in cluster.hosts.values():
        each.raw.tick(10)
    cluster.settle()
    cluster.tick(20)
    old = cluster.leader()
    cluster.tick(3)
    first, second = [id for id in (1, 2, 3) if id != old.id]
    cluster.isolate(old.id)
    node = cluster.restart(first)
    cluster.restart(second)
    node.raw.campaign()
    cluster.settle()
    assert (node.role is LEADER) is not on
    if not on:
        cluster.propose(first, b"new")
    old.raw.read_index(b"r")
    old.settle()
    stale = old.read_states[-1].index < max(each.commit for each in cluster.hosts.values())
    assert stale is not on


# lease_ends_with_transfer: the votes of the new leader ignore the lease


def transferring(on: bool) -> Host:
    node = leader(
        (1,),
        read_only_option=LEASE_BASED,
        bounded_lease=False,
        lease_survives_restart=False,
        lease_ends_with_transfer=on,
    )
    follow(node, 2, 3)
    node.raw.transfer_leader(2)
    node.settle()
    return node


@ON_OFF
def test_lease_ends_with_transfer_makes_reads_wait_for_a_quorum_during_a_leader_transfer(on: bool) -> None:
    node = transferring(on)
    node.raw.read_index(b"r")
    sent = node.settle()
    assert [m.context for m in of_type(sent, MSG_HEARTBEAT)] == ([position(1)] * 2 if on else [])
    assert len(node.read_states) == (0 if on else 1)
    if on:
        node.step(beat_back(2, position(1)))
        assert node.read_states == [ReadState(2, b"r")]


@ON_OFF
def test_lease_reads_stay_disabled_after_a_leader_transfer_is_aborted(on: bool) -> None:
    """After a leader transfer is aborted, its MsgTimeoutNow may still arrive and start an election. The leader must
    therefore not go back to lease-based reads.
    """
    node = transferring(on)
    node.raw.transfer_leader(1)
    node.raw.read_index(b"r")
    node.settle()
    assert len(node.read_states) == (0 if on else 1)


def test_lease_ended_by_a_transfer_is_available_again_in_a_later_term() -> None:
    node = transferring(True)
    node.step(heartbeat(3))
    for _ in range(10):
        node.raw.tick()
    elect(node)
    follow(node, 2, 3)
    node.raw.read_index(b"r")
    node.settle()
    assert len(node.read_states) == 1


def test_transfer_keeps_the_lease_until_timeout_now_is_sent() -> None:
    node = leader((1,), read_only_option=LEASE_BASED, bounded_lease=False, lease_survives_restart=False)
    node.step(acked(2, 2, from_=3))
    node.raw.transfer_leader(2)
    node.raw.read_index(b"r")
    node.settle()
    assert len(node.read_states) == 1


# single_voter_reads_need_commit: like any other leader, it first commits an entry of its term


@ON_OFF
def test_single_voter_reads_need_commit_delays_a_read_until_the_first_commit_of_the_term(on: bool) -> None:
    """A single voter committed entry 2 and crashed before persisting that commit index. If it answered a read right
    after its re-election, the read would miss entry 2.
    """
    node = host((1, 1), voters=(1,), commit=1, single_voter_reads_need_commit=on)
    assert node.raw.campaign() is None
    while node.role is not LEADER:
        node.take()
    assert node.commit == 1
    node.raw.read_index(b"r")
    node.settle()
    assert node.read_states == [ReadState(3 if on else 1, b"r")]


@ON_OFF
def test_single_voter_answers_read_index_from_a_learner(on: bool) -> None:
    node = leader(voters=(1,), learners=(2,), single_voter_reads_need_commit=on)
    node.settle()
    answer = only(node.step(Message(MSG_READ_INDEX, 1, 2, entries=[Entry(data=b"r")])))
    assert (answer.to, answer.index) == (2, 1)


# strict_pre_votes: a grant counts for the term that was asked about


@ON_OFF
def test_strict_pre_votes_ignores_a_grant_for_an_earlier_term(on: bool) -> None:
    """A pre-candidate for term 3 receives a delayed pre-vote grant for term 2. The grant says nothing about term 3, so
    with `strict_pre_votes` it does not count.
    """
    node = host((1,), strict_pre_votes=on)
    node.raw.campaign()
    node.settle()
    late = voted(2, pre=True)
    node.step(heartbeat(2, from_=3))
    node.raw.forget_leader()
    node.raw.campaign()
    node.settle()
    node.step(late)
    assert node.role is (PRE_CANDIDATE if on else CANDIDATE)


@ON_OFF
def test_responses_to_the_current_pre_vote_count_with_or_without_strict_pre_votes(on: bool) -> None:
    node = host((1,), strict_pre_votes=on)
    node.raw.campaign()
    node.step(voted(2, pre=True))
    assert node.role is CANDIDATE
    node = host((1,), strict_pre_votes=on)
    node.raw.campaign()
    node.step(voted(1, True, pre=True), voted(1, True, from_=3, pre=True))
    assert node.role is FOLLOWER


# abort_reads_on_step_down: reads that wait for the first commit of a term end with it


@ON_OFF
def test_pending_reads_of_a_deposed_leader_are_aborted_only_with_abort_reads_on_step_down(on: bool) -> None:
    node = leader((1,), abort_reads_on_step_down=on)
    node.raw.read_index(b"r")
    node.step(Message(MSG_READ_INDEX, 1, 2, entries=[Entry(data=b"of another")]))
    node.step(heartbeat(3))
    aborted = [AbortedRead(b"r", ReadDropReason.ROLE_CHANGED)]
    assert node.aborted_reads == (aborted if on else [])
    assert node.raw.basic_status().pending_reads == (0 if on else 2)
    node.raw.forget_leader()
    elect(node)
    follow(node, 2, 3)
    assert node.raw.basic_status().pending_reads == (0 if on else 2)
    if not on:
        node.step(beat_back(4, position(2)))
        assert node.read_states == [ReadState(node.commit, b"r")]


# pre_vote, check_quorum, step_down_on_removal: on by default, here; more beside their modules


@ON_OFF
def test_pre_vote_keeps_the_term_unchanged_on_election_timeout(on: bool) -> None:
    node = host((1,), pre_vote=on)
    node.time_out()
    assert (node.role, node.term) == ((PRE_CANDIDATE, 1) if on else (CANDIDATE, 2))


@ON_OFF
def test_check_quorum_makes_a_leader_without_a_quorum_step_down(on: bool) -> None:
    node = leader(check_quorum=on)
    node.raw.tick(10)
    node.raw.tick(10)
    assert (node.role is LEADER) is not on


# A commit index that is not trusted


def test_wiped_node_ignores_a_commit_index_beyond_its_log() -> None:
    """A follower has lost part of its log, which now ends at index 1. Its leader does not know that, and sends a
    heartbeat with commit index 3. The follower's remaining entry may differ from the leader's. It must commit nothing
    from that heartbeat, and must report the suspected loss in its status.
    """
    node = host((1,), term=1)
    node.step(heartbeat(1, 3))
    assert node.commit == 0
    assert "ends at 1" in node.raw.status().log_loss_suspected
    node.step(heartbeat(1, 1))
    assert node.commit == 1
    assert node.raw.status().log_loss_suspected != ""


def test_wiped_node_catches_up_only_after_a_leader_change() -> None:
    """After a follower's disk is wiped, the leader still believes that the follower has the entries that it once
    acknowledged. Only a new leader sends them again.
    """
    cluster = Cluster()
    cluster.elect(1)
    cluster.propose(1, b"a", b"b")
    cluster.join(3)
    cluster.propose(1, b"c")
    cluster.tick(20)
    assert cluster[3].raw.status().log_loss_suspected
    assert (cluster[3].commit, cluster[3].data()) == (0, [])
    cluster.elect(2)
    cluster.tick(2)
    assert cluster[3].data() == [b"a", b"b", b"c"]


@ON_OFF
def test_retry_lost_acks_at_heartbeat_delays_the_resend_when_a_follower_rejects_an_acked_index(on: bool) -> None:
    """A follower that lost its log rejects every append at an index that it once acknowledged. A leader that resends at
    once, as etcd raft does, traps both nodes in a tight loop.
    """
    node = leader(retry_lost_acks_at_heartbeat=on)
    follow(node, 2)
    match = node.raw.status().progress[2].match
    node.raw.report_unreachable(2)
    sent = node.step(rejected(match, node.term, (0, 0)))
    assert [m.index for m in of_type(sent, MSG_APP)] == ([] if on else [match])
    assert node.raw.status().anomalies.retracted_acks == 1
    again = node.step(beat_back(node.term))
    assert [m.index for m in of_type(again, MSG_APP)] == [match]


STATE_AT_9 = Snapshot(b"", SnapshotMetadata(ConfState((1, 2, 3)), 9, 1))


# A node that lost its log, and a leader that sends again at once


def test_node_that_lost_its_log_rejects_one_append_per_heartbeat() -> None:
    """An etcd raft leader answers each rejection from a follower that lost its log with the same append. The follower
    must limit its rejections, or the two nodes would loop without pause.
    """
    node = host()
    node.step(heartbeat(1, commit=9))
    assert len(of_type(node.step(append(1, (1, 9))), MSG_APP_RESP)) == 1
    for _ in range(3):
        assert node.step(append(1, (1, 9))) == []
    node.step(heartbeat(1, commit=9))
    assert len(of_type(node.step(append(1, (1, 9))), MSG_APP_RESP)) == 1


def test_suspected_log_loss_is_logged_once_per_occurrence() -> None:
    class Listener(NullLogger):
        def __init__(self) -> None:
            self.heard: list[str] = []

        def error(self, msg: str, /, *args: object) -> None:
            self.heard.append(msg % args)

    listener = Listener()
    node = host(logger=listener)
    for commit in (9, 9, 12):
        node.step(heartbeat(1, commit=commit))
    assert len(listener.heard) == 1
    assert "knows entry 12" in node.raw.status().log_loss_suspected, "the status tells the latest"
    node.step(append(1, (0, 0), log_of([1])))
    node.step(heartbeat(1, commit=12))
    assert len(listener.heard) == 2, "the logs had met, and entries are missing again"


@pytest.mark.parametrize("elapsed", [1, 5])
def test_wiped_follower_rejects_once_per_heartbeat_even_if_the_leader_retries_at_once(elapsed: int) -> None:
    # Without `retry_lost_acks_at_heartbeat`, the leader resends on each rejection, as etcd raft does.
    leading = leader(retry_lost_acks_at_heartbeat=False, check_quorum=False)
    follow(leading, 2)
    leading.raw.report_unreachable(2)
    emptied = host(id=2, check_quorum=False)
    refusals = 0
    for _ in range(elapsed):
        mail = [m for m in leading.tick() if m.to == 2]
        for _ in range(100):
            answers = emptied.step(*mail)
            refusals += len([m for m in answers if m.reject])
            mail = [m for m in leading.step(*answers) if m.to == 2]
        assert mail == [], "no rest"
    assert emptied.raw.status().log_loss_suspected
    assert refusals == elapsed


@pytest.mark.parametrize(
    ("terms", "met"),
    [
        pytest.param((), append(1, (0, 0), log_of([1])), id="append"),
        pytest.param((), snapshot_message(1, STATE_AT_9), id="snapshot"),
        pytest.param((1,) * 9, snapshot_message(1, STATE_AT_9), id="snapshot of what is here"),
    ],
)
def test_follower_that_lost_its_log_stops_throttling_rejections_once_it_matches_the_leader(
    terms: tuple[int, ...], met: Message
) -> None:
    node = host(terms)
    node.step(heartbeat(1, commit=len(terms) + 9))
    node.step(append(1, (1, 99)))
    node.step(met)
    for _ in range(3):
        assert only(node.step(append(1, (1, 99)))).reject


def test_healthy_follower_rejects_every_mismatched_append() -> None:
    node = host((1,))
    node.step(heartbeat(1))
    for _ in range(3):
        assert only(node.step(append(1, (1, 9)))).reject
