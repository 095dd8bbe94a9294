"""Leadership transfer: how it starts and ends, and how proposals and reads are handled meanwhile."""

from __future__ import annotations

import logging

import pytest
from harness import (
    Cluster,
    Host,
    acked,
    beat_back,
    change,
    follow,
    heartbeat,
    host,
    leader,
    of_type,
    only,
    vote_for,
)

from pyraft import DropReason, ProposalDroppedError, ReadOnlyOption, Role, TransferRefusal
from raftpb.enums import MSG_APP, MSG_TIMEOUT_NOW, MSG_TRANSFER_LEADER
from raftpb.message import ConfState, Message

FOLLOWER, LEADER = Role.StateFollower, Role.StateLeader


def ready_leader(*voters: int, learners: tuple[int, ...] = ()) -> Host:
    node = leader(voters=voters or (1, 2, 3), learners=learners)
    follow(node, 2, 3)
    return node


def transferring(node: Host) -> int:
    return node.raw.status().lead_transferee


# How it starts


def test_up_to_date_target_is_sent_timeout_now_immediately() -> None:
    node = ready_leader()
    assert node.raw.transfer_leader(2) is None
    assert node.settle() == [Message(MSG_TIMEOUT_NOW, 2, 1, 1)]
    assert transferring(node) == 2


def test_lagging_target_is_caught_up_before_timeout_now() -> None:
    node = leader((1,) * 3)
    node.step(acked(4, 2, from_=3))
    assert node.raw.transfer_leader(2) is None
    assert node.settle() == []  # the probe is under way already
    sent = node.step(acked(2, 2))
    assert only(of_type(sent, MSG_APP)).index == 2
    assert of_type(sent, MSG_TIMEOUT_NOW) == []
    sent = node.step(acked(4, 2))
    assert only(of_type(sent, MSG_TIMEOUT_NOW)).to == 2


def test_transfer_target_that_has_not_yet_acked_its_last_entries_is_sent_an_empty_append() -> None:
    node = ready_leader()
    node.raw.propose(b"x")
    node.settle()
    node.step(acked(2, 1, from_=3))
    node.raw.transfer_leader(2)
    assert [(m.type, m.index, len(m.entries)) for m in node.settle()] == [(MSG_APP, 2, 0)]


def test_repeated_ack_of_the_last_index_resends_timeout_now() -> None:
    """The MsgTimeoutNow of a leader transfer may get lost, so the leader sends it again when the transfer target
    repeats its ack.
    """
    node = ready_leader()
    node.raw.transfer_leader(2)
    node.settle()
    node.raw.report_unreachable(2)
    assert [m.type for m in node.step(acked(1, 1))] == [MSG_TIMEOUT_NOW]


@pytest.mark.parametrize("retry", [True, False])
def test_transfer_to_a_just_promoted_learner_succeeds_only_with_retries_enabled(retry: bool) -> None:
    cluster = Cluster(learners=(4,), retry_transfer=retry)
    first = cluster.elect(1)
    first.raw.propose_conf_change(change("v4"))
    cluster.work()
    while 4 not in first.raw.status().config.voters:
        cluster.deliver()
        cluster.work()
    assert first.raw.transfer_leader(4) is None
    cluster.settle()
    assert cluster[4].raw.status().anomalies.ignored_timeout_now == 1
    cluster.tick()
    assert cluster.leader().id == (4 if retry else 1)


def test_heartbeat_response_triggers_timeout_now_only_for_an_up_to_date_target() -> None:
    node = ready_leader()
    assert node.step(beat_back(1)) == []
    node.raw.propose(b"x")
    node.raw.transfer_leader(2)
    node.step(acked(2, 1, from_=3))
    assert of_type(node.step(beat_back(1), beat_back(1, from_=3)), MSG_TIMEOUT_NOW) == []
    node.step(acked(2, 1))
    assert node.step(beat_back(1), beat_back(1, from_=3)) == [Message(MSG_TIMEOUT_NOW, 2, 1, 1)]


def test_repeated_heartbeat_responses_within_one_tick_resend_timeout_now_with_backoff() -> None:
    node = ready_leader()
    node.raw.transfer_leader(2)
    node.settle()
    assert len(node.step(*[beat_back(1)] * 100)) == 7


def test_heartbeats_do_not_renew_the_lease_after_timeout_now_is_sent() -> None:
    cluster = Cluster(
        check_quorum=True, read_only_option=ReadOnlyOption.ReadOnlyLeaseBased, lease_survives_restart=False
    )
    first = cluster[1]
    first.raw.campaign()
    cluster.tick(2)
    cluster.loses = lambda m: m.type is MSG_TIMEOUT_NOW
    assert first.raw.transfer_leader(2) is None
    cluster.tick(12)
    assert (first.role, transferring(first)) == (LEADER, 0)
    first.raw.read_index(b"read")
    first.settle()
    assert first.read_states == [], "a late invitation can still elect node 2"


def test_a_timed_out_transfer_is_logged_once_and_not_retried(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    node = leader(logger=logging.getLogger("pyraft"))
    follow(node, 2, 3)
    node.raw.transfer_leader(2)
    node.tick(10)
    assert node.step(beat_back(1)) == []
    node.tick(10)
    assert caplog.messages.count("1: gives up the transfer of leadership to 2") == 1


def test_transfer_times_out_one_election_timeout_after_it_starts() -> None:
    node = ready_leader()
    node.tick(9)
    node.step(beat_back(1), beat_back(1, from_=3))
    node.raw.transfer_leader(2)
    node.tick(9)
    assert transferring(node) == 2
    node.step(beat_back(1))
    node.tick(1)
    assert transferring(node) == 0
    assert node.role is LEADER


# What is refused


def _follower(leading: int = 0) -> Host:
    node = host(term=1)
    if leading:
        node.step(heartbeat(1, from_=leading))
    return node


def _campaigning(pre_vote: bool) -> Host:
    node = host(pre_vote=pre_vote)
    node.raw.campaign()
    node.settle()
    return node


@pytest.mark.parametrize(
    ("node", "target", "refusal"),
    [
        pytest.param(ready_leader(), 9, TransferRefusal.UNKNOWN, id="stranger"),
        pytest.param(ready_leader(), 0, TransferRefusal.UNKNOWN, id="nobody"),
        pytest.param(ready_leader(), -1, TransferRefusal.UNKNOWN, id="negative"),
        pytest.param(ready_leader(), 2**63, TransferRefusal.UNKNOWN, id="too large"),
        pytest.param(ready_leader(1, 2, 3, learners=(4,)), 4, TransferRefusal.LEARNER, id="learner"),
        pytest.param(ready_leader(), 1, TransferRefusal.SELF, id="itself"),
        pytest.param(_follower(), 2, TransferRefusal.NO_LEADER, id="without a leader"),
        pytest.param(_campaigning(True), 2, TransferRefusal.CAMPAIGNING, id="pre-candidate"),
        pytest.param(_campaigning(False), 2, TransferRefusal.CAMPAIGNING, id="candidate"),
    ],
)
def test_impossible_transfer_returns_a_refusal_and_changes_no_state(
    node: Host, target: int, refusal: TransferRefusal
) -> None:
    before = node.raw.export_state()
    assert node.raw.transfer_leader(target) is refusal
    assert node.raw.export_state() == before


def test_repeated_transfer_to_the_same_target_does_not_extend_the_timeout() -> None:
    node = ready_leader()
    node.raw.transfer_leader(2)
    node.settle()
    node.tick(5)
    assert node.raw.transfer_leader(2) is TransferRefusal.IN_PROGRESS
    assert node.settle() == []
    node.step(beat_back(1))
    node.tick(5)
    assert transferring(node) == 0


@pytest.mark.parametrize(
    ("target", "left"),
    [
        pytest.param(3, 3, id="another target takes over"),
        pytest.param(1, 0, id="to itself: given up"),
        pytest.param(4, 2, id="a learner: goes on"),
        pytest.param(9, 2, id="a stranger: goes on"),
    ],
)
def test_second_transfer_overrides_the_first_only_if_its_target_is_a_voter(target: int, left: int) -> None:
    node = ready_leader(1, 2, 3, learners=(4,))
    node.raw.transfer_leader(2)
    node.raw.transfer_leader(target)
    assert transferring(node) == left


def test_voter_in_learners_next_is_a_valid_transfer_target() -> None:
    node = leader(conf_state=ConfState((1, 2), (), (1, 2, 3), (3,)))
    follow(node, 2, 3)
    assert node.raw.transfer_leader(3) is None


# What rests, and what ends it


def test_proposals_are_dropped_during_a_transfer() -> None:
    node = ready_leader()
    node.raw.transfer_leader(2)
    with pytest.raises(ProposalDroppedError) as caught:
        node.raw.propose(b"x")
    assert caught.value.reason is DropReason.TRANSFERRING
    node.raw.transfer_leader(1)
    node.raw.propose(b"x")


def test_reads_are_served_during_a_transfer() -> None:
    node = ready_leader()
    node.raw.transfer_leader(2)
    node.raw.read_index(b"r")
    node.settle()
    node.step(beat_back(1, b"\x01" + bytes(7)))
    assert len(node.read_states) == 1


def test_transfer_ends_when_the_leader_steps_down() -> None:
    node = ready_leader()
    node.raw.transfer_leader(2)
    node.step(heartbeat(2))
    assert transferring(node) == 0


def test_transfer_ends_when_the_leader_loses_its_quorum() -> None:
    node = ready_leader()
    node.tick(10)
    node.raw.transfer_leader(2)
    node.tick(10)
    assert (node.role, transferring(node)) == (FOLLOWER, 0)


@pytest.mark.parametrize(
    ("text", "left"),
    [
        pytest.param("r2", 0, id="removed"),
        pytest.param("l2", 0, id="made a learner"),
        pytest.param("r3", 2, id="another removed"),
    ],
)
def test_transfer_ends_when_the_target_stops_being_a_voter(text: str, left: int) -> None:
    node = ready_leader()
    node.raw.propose_conf_change(change(text))
    node.settle()
    node.raw.transfer_leader(2)
    node.step(acked(2, 1, from_=3))
    assert node.commit == 2
    assert transferring(node) == left


def test_transfer_continues_while_the_target_is_an_outgoing_voter() -> None:
    node = ready_leader()
    node.raw.propose_conf_change(change("r2 v4"))
    node.settle()
    node.raw.transfer_leader(2)
    node.step(acked(2, 1, from_=3))
    assert node.raw.status().config.voters_outgoing == (1, 2, 3)
    assert transferring(node) == 2


# Through a follower


def test_follower_forwards_a_transfer_request_to_the_leader() -> None:
    node = _follower(2)
    assert node.raw.transfer_leader(3) is None
    assert node.settle() == [Message(MSG_TRANSFER_LEADER, 2, 3, 1)]


def test_follower_can_request_a_transfer_to_itself() -> None:
    cluster = Cluster()
    cluster.elect(1)
    assert cluster[3].raw.transfer_leader(3) is None
    cluster.settle()
    assert cluster.leader() is cluster[3]
    assert cluster.refused == []


# Scenarios


@pytest.mark.parametrize("async_storage_writes", [False, True], ids=["sync", "async"])
def test_transfer_makes_the_target_leader_and_replication_continues(async_storage_writes: bool) -> None:
    cluster = Cluster(async_storage_writes=async_storage_writes)
    cluster.elect(1)
    cluster.propose(1, b"a")
    assert cluster[1].raw.transfer_leader(3) is None
    cluster.settle()
    assert [each.role for each in cluster.hosts.values()] == [FOLLOWER, FOLLOWER, LEADER]
    assert {each.leader for each in cluster.hosts.values()} == {3}
    cluster.propose(2, b"b")
    assert all(each.data() == [b"a", b"b"] for each in cluster.hosts.values())


def test_lagging_transfer_target_becomes_leader_after_catching_up() -> None:
    cluster = Cluster()
    cluster.elect(1)
    cluster.isolate(3)
    cluster.propose(1, b"a", b"b")
    cluster[1].raw.transfer_leader(3)
    cluster.heal()
    cluster.tick(2)
    assert cluster.leader() is cluster[3]
    assert cluster[3].data() == [b"a", b"b"]


def test_transfer_target_that_needs_a_snapshot_becomes_leader_after_installing_it() -> None:
    cluster = Cluster()
    cluster.elect(1)
    cluster.isolate(3)
    cluster.propose(1, b"a", b"b")
    cluster[1].storage.create_snapshot(3, ConfState((1, 2, 3)), b"state")
    cluster[1].storage.compact(3)
    cluster[1].raw.transfer_leader(3)
    cluster.heal()
    cluster.tick(2)
    assert cluster.leader() is cluster[3]


def test_transfer_to_an_unreachable_target_times_out() -> None:
    cluster = Cluster()
    cluster.elect(1)
    cluster.isolate(3)
    cluster[1].raw.transfer_leader(3)
    cluster.tick(10, 1)
    assert cluster.leader() is cluster[1]
    cluster.propose(1, b"x")
    assert cluster[2].data() == [b"x"]


def test_stale_timeout_now_starts_no_second_election() -> None:
    cluster = Cluster()
    cluster.elect(1)
    cluster[1].raw.transfer_leader(3)
    cluster.work()
    late = [m for m in cluster.wire if m.type is MSG_TIMEOUT_NOW]
    cluster.settle()
    term = cluster[3].term
    cluster.wire.extend(late)
    cluster.settle()
    assert cluster[3].term == term
    assert cluster.leader() is cluster[3]


def test_leader_grants_the_vote_request_of_its_transfer_target() -> None:
    """With check-quorum, a leader normally ignores vote requests. It must still vote for the node to which it is
    transferring leadership.
    """
    node = ready_leader()
    node.raw.transfer_leader(2)
    node.settle()
    answer = only(node.step(vote_for(2, (1, 1), b"CampaignTransfer")))
    assert (node.role, node.vote, answer.reject) == (FOLLOWER, 2, False)
