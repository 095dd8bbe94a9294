"""Applying membership changes: leader removal, auto-leave, and warnings about missing `apply_conf_change` calls."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from harness import (
    Cluster,
    Host,
    acked,
    append,
    change,
    heartbeat,
    host,
    of_type,
    snapshot_message,
)
from hypothesis import given
from hypothesis import strategies as st
from test_core_membership import AUTO, EXPLICIT, FOLLOWER, IMPLICIT, LEADER, commit, config, ready_leader

from pyraft import (
    DropReason,
    ProposalDroppedError,
)
from raftpb.codec import encode_conf_change_v2
from raftpb.confchange import ConfChangeV2
from raftpb.enums import (
    ENTRY_CONF_CHANGE_V2,
    MSG_APP_RESP,
    MSG_TIMEOUT_NOW,
    ConfChangeTransition,
)
from raftpb.message import ConfState, Entry, Message, Snapshot, SnapshotMetadata


@pytest.mark.parametrize("text", ["r1", "l1"], ids=["removed", "demoted"])
def test_a_leader_that_is_no_voter_any_more_steps_down(text: str) -> None:
    node = ready_leader()
    node.raw.propose_conf_change(change(text))
    commit(node)
    assert (node.role, node.leader, node.term) == (FOLLOWER, 0, 1)


def test_outgoing_leader_leads_until_the_joint_configuration_is_left() -> None:
    node = ready_leader()
    node.raw.propose_conf_change(change("r1 v4"))
    commit(node)
    assert (node.role, config(node)) == (LEADER, "voters=(2 3 4)&&(1 2 3) autoleave")
    commit(node, 2, 3, 4)
    assert (node.role, config(node)) == (FOLLOWER, "voters=(2 3 4)")


def test_with_step_down_on_removal_off_a_removed_leader_keeps_leading_but_drops_proposals() -> None:
    """With `step_down_on_removal` off, a leader keeps leading after its own removal but no longer counts toward the
    quorum, as in etcd raft.
    """
    node = ready_leader(step_down_on_removal=False)
    node.raw.propose(b"x")
    node.raw.propose_conf_change(change("r1"))
    node.raw.propose(b"y")
    node.settle()
    node.step(acked(3, 1), acked(3, 1, from_=3))
    assert (node.role, config(node), node.commit) == (LEADER, "voters=(2 3)", 3)
    with pytest.raises(ProposalDroppedError) as caught:
        node.raw.propose(b"z")
    assert caught.value.reason is DropReason.NOT_MEMBER
    node.step(acked(4, 1))
    assert node.commit == 3
    node.step(acked(4, 1, from_=3))
    assert node.commit == 4


def test_removed_leader_commits_entries_acknowledged_before_its_removal() -> None:
    node = ready_leader(1, 2, 3, 4, step_down_on_removal=False)
    node.raw.propose_conf_change(change("r1"))
    node.raw.propose(b"x")
    node.settle()
    node.step(acked(3, 1), acked(3, 1, from_=3))
    assert config(node) == "voters=(2 3 4)"
    assert node.commit == 3


def test_demoted_leader_commits_proposals_without_step_down_on_removal() -> None:
    node = ready_leader(step_down_on_removal=False)
    node.raw.propose_conf_change(change("l1"))
    commit(node)
    assert (node.role, config(node)) == (LEADER, "voters=(2 3) learners=(1)")
    node.raw.propose(b"x")
    node.settle()
    node.step(acked(3, 1), acked(3, 1, from_=3))
    assert node.data() == [b"x"]


def test_removed_leader_does_not_count_its_own_ack_toward_commit() -> None:
    for async_storage_writes in (False, True):
        node = ready_leader(step_down_on_removal=False, async_storage_writes=async_storage_writes)
        node.raw.propose_conf_change(change("r1"))
        node.settle()
        node.raw.step(acked(2, node.term))
        node.begin()  # hands out the removal
        node.raw.propose(b"x")
        if async_storage_writes:
            node.append()
            node.apply_next()
        else:
            node.finish()
        if async_storage_writes:
            node.begin()
            response = of_type(node.append_work[0].responses, MSG_APP_RESP)[-1]
            node.raw.step_storage(response)
        else:
            node.settle()
        for follower, committed in (2, 2), (3, 3):  # With the leader's own ack, the first would make a quorum.
            node.raw.step(Message(MSG_APP_RESP, 1, follower, node.term, index=3))
            assert node.commit == committed


def test_the_last_voter_cannot_be_removed() -> None:
    """A leader must refuse a conf change that removes all voters. Once committed, it would fail on every node, and
    again at each restart.
    """
    cluster = Cluster((1,), (2,))
    cluster.elect(1)
    cluster.change(1, change("r1"))
    assert [(one.index, one.reason) for one in cluster[1].refused] == [(2, "impossible: removed all voters")]
    cluster.change(2, change("r1"))
    assert [one.index for one in cluster[1].refused] == [2, 3], "also where a follower forwards it"
    assert not cluster[1].impossible
    assert not cluster[2].impossible
    assert {config(each) for each in cluster.hosts.values()} == {"voters=(1) learners=(2)"}
    cluster.propose(1, b"x")
    assert cluster[2].data() == [b"x"]


@pytest.mark.parametrize(
    ("start", "asked", "reason"),
    [
        pytest.param("r3 v4", change("", EXPLICIT), "config is already joint", id="an empty change with a transition"),
        pytest.param("", change("r1 r2 r3"), "removed all voters", id="everybody, through a joint configuration"),
        pytest.param("", change("r1 l1 r2 l2 r3 l3"), "removed all voters", id="everybody becomes a learner"),
    ],
)
def test_leader_refuses_a_conf_change_that_removes_all_voters_or_reenters_joint(
    start: str, asked: ConfChangeV2, reason: str
) -> None:
    cluster = Cluster()
    cluster.elect(1)
    if start:
        cluster.change(1, change(start, EXPLICIT))
    before = config(cluster[1])
    cluster.change(1, asked)
    assert [one.reason for one in cluster[1].refused] == [f"impossible: {reason}"]
    assert config(cluster[1]) == before
    assert not cluster[1].impossible
    cluster.propose(1, b"x")
    assert cluster[2].data() == [b"x"]


def test_nodes_skip_an_invalid_change_committed_with_validation_disabled() -> None:
    """A leader with validation disabled, or of an older version, can commit a conf change that removes all voters.
    Every node must skip that entry and keep working.
    """
    cluster = Cluster((1,), (2,), disable_conf_change_validation=True)
    cluster.elect(1)
    cluster.change(1, change("r1"))
    assert [entry.index for entry in cluster[1].impossible] == [2]
    assert [entry.index for entry in cluster[2].impossible] == [2]
    cluster.restart(2)
    cluster.settle()
    cluster.propose(1, b"x")
    assert [entry.index for entry in cluster[2].impossible] == [2]
    assert cluster[2].data() == [b"x"]
    assert {config(each) for each in cluster.hosts.values()} == {"voters=(1) learners=(2)"}


# Learners


def test_new_learner_catches_up_and_counts_toward_the_quorum_only_once_promoted() -> None:
    cluster = Cluster((1,))
    cluster.elect(1)
    cluster.propose(1, b"a", b"b")
    cluster.join(2)
    cluster.change(1, change("l2"))
    assert cluster[2].data() == [b"a", b"b"]
    assert cluster[2].raw.status().is_learner
    cluster.isolate(2)
    cluster.propose(1, b"c")
    assert cluster[1].data()[-1] == b"c"
    cluster.heal()
    cluster.tick(2)
    cluster.change(1, change("v2"))
    assert not cluster[2].raw.status().is_learner
    cluster.isolate(2)
    cluster.propose(1, b"d")
    assert cluster[1].data()[-1] == b"c"


def test_a_demoted_voter_stops_campaigning() -> None:
    cluster = Cluster()
    cluster.elect(1)
    cluster.change(1, change("l3"))
    cluster.isolate(3)
    cluster.tick(100, 3)
    assert (cluster[3].role, cluster[3].term) == (FOLLOWER, 1)


# Any sequence


@pytest.mark.slow
@given(
    script=st.lists(
        st.tuples(
            st.lists(st.sampled_from(["v1", "v2", "v3", "v4", "l2", "l3", "l4", "r1", "r2", "r3", "r4"]), max_size=3),
            st.sampled_from([AUTO, IMPLICIT, EXPLICIT]),
        ),
        max_size=8,
    )
)
def test_all_members_agree_on_the_configuration_after_random_conf_changes(
    script: list[tuple[list[str], ConfChangeTransition]],
) -> None:
    cluster = Cluster((1, 2, 3), (4,))
    cluster.elect(1)
    for steps, transition in script:
        cluster.change(cluster.leader().id, change(" ".join(steps), transition))
        while all(each.role is not LEADER for each in cluster.hosts.values()):
            cluster.tick()
    cluster.tick(3)
    lead = cluster.leader()
    cluster.propose(lead.id, b"last")
    members = lead.raw.status().config.members()
    assert {config(cluster[id]) for id in members} == {config(lead)}
    assert all(cluster[id].data() == [b"last"] for id in members)
    assert len({tuple(entry.index for entry in cluster[id].impossible) for id in members}) == 1


# A joint configuration is left, whatever dropped the first attempt


def _joint_during_a_transfer(**knobs: Any) -> Cluster:
    """1 leads; its change to a joint configuration is applied while it transfers to 2, whose MsgTimeoutNow is lost."""
    cluster = Cluster(**knobs)
    cluster.elect(1)
    cluster.loses = lambda m: m.type is MSG_TIMEOUT_NOW
    cluster[1].raw.propose_conf_change(change("r3 l4"))
    cluster.work()
    assert cluster[1].raw.transfer_leader(2) is None
    cluster.settle()
    assert cluster[1].raw.status().config.auto_leave
    assert cluster[1].raw.status().lead_transferee == 2
    return cluster


def _to_another(cluster: Cluster) -> None:
    """To 3, also in vain."""
    assert cluster[1].raw.transfer_leader(3) is None
    cluster.tick(9)
    assert cluster[1].raw.status().config.is_joint()
    assert cluster[1].raw.status().lead_transferee == 3
    cluster.tick(2)


@pytest.mark.parametrize("retry", [True, False], ids=["retry", "no retry"])
@pytest.mark.parametrize(
    "end",
    [
        pytest.param(lambda cluster: cluster.tick(11), id="it times out"),
        pytest.param(lambda cluster: cluster[1].raw.transfer_leader(1), id="a transfer to oneself"),
        pytest.param(_to_another, id="a transfer to another"),
    ],
)
def test_retry_auto_leave_leaves_the_joint_configuration_after_a_failed_transfer(
    retry: bool, end: Callable[[Cluster], object]
) -> None:
    """A leader cannot propose leaving a joint configuration during a leader transfer, and normally tries again when it
    next applies an entry. An idle cluster applies none, so it stays joint unless `retry_auto_leave` is set.
    """
    cluster = _joint_during_a_transfer(retry_auto_leave=retry)
    end(cluster)
    cluster.tick(30)
    assert cluster[1].role is LEADER
    assert cluster[1].raw.status().config.is_joint() is not retry


def test_next_leader_leaves_the_joint_configuration_after_a_crash_in_a_transfer() -> None:
    """A group enters a joint configuration that is to be left automatically. Its leader is transferring leadership and
    so cannot propose leaving, and then it crashes. A follower that has already applied the joint configuration is
    elected. That new leader must propose leaving it.
    """
    cluster = _joint_during_a_transfer()
    assert cluster[2].raw.status().config.is_joint()
    cluster.restart(1)
    cluster.elect(2)
    cluster.tick(3)
    assert config(cluster[2]) == "voters=(1 2) learners=(4)"


def test_transfer_target_ends_joint_consensus_once_it_leads() -> None:
    cluster = _joint_during_a_transfer()
    cluster.loses = lambda m: False
    cluster[1].raw.transfer_leader(1)
    cluster[1].raw.transfer_leader(2)
    cluster.tick(3)
    assert cluster[2].role is LEADER
    assert config(cluster[2]) == "voters=(1 2) learners=(4)"


def test_auto_leave_is_not_proposed_during_a_leader_transfer() -> None:
    cluster = _joint_during_a_transfer()
    last = cluster[1].last
    cluster.tick(5)
    assert cluster[1].last == last


def test_auto_leave_is_not_proposed_again_while_uncommitted() -> None:
    cluster = _joint_during_a_transfer(check_quorum=False)
    # The leader is isolated, so its entry to leave the joint configuration stays uncommitted for many ticks.
    cluster.isolate(1)
    cluster.tick(40, 1)
    cluster.heal()
    cluster.tick(3)
    assert config(cluster[1]) == "voters=(1 2) learners=(4)"
    changes = [entry.index for entry in cluster[1].applied if entry.type is ENTRY_CONF_CHANGE_V2]
    assert len(changes) == 2
    assert cluster[1].refused == []


def test_joint_config_is_left_automatically_after_an_oversized_manual_leave_is_dropped() -> None:
    """A group is in a joint configuration that is to be left automatically. The application also proposes leaving, but
    attaches context bytes, and its proposal is dropped for exceeding `max_uncommitted_entries_size`. The group must
    still leave, because the leader's own proposal is empty and always fits.
    """
    cluster = _joint_during_a_transfer(max_uncommitted_entries_size=1)
    cluster[1].raw.transfer_leader(1)
    cluster[1].raw.propose(b"x")
    with pytest.raises(ProposalDroppedError) as caught:
        cluster[1].raw.propose_conf_change(ConfChangeV2(context=b"by hand"))
    assert caught.value.reason is DropReason.UNCOMMITTED_LIMIT
    cluster.tick(30)
    assert config(cluster[1]) == "voters=(1 2) learners=(4)"


# apply_conf_change is forgotten


def _forgets(node: Host) -> None:
    """From now on its application applies entries without looking at their type."""
    node.apply = node.applied.extend  # type: ignore[method-assign, assignment]


BOTH_MODES = pytest.mark.parametrize("asynchronous", [False, True], ids=["synchronous", "asynchronous"])


@BOTH_MODES
def test_a_call_of_apply_conf_change_counts_even_if_it_has_raised(
    asynchronous: bool,
) -> None:
    node = ready_leader(async_storage_writes=asynchronous, disable_conf_change_validation=True)
    node.raw.propose_conf_change(change("r1 r2 r3"))
    commit(node)
    assert [entry.index for entry in node.impossible] == [2]
    assert node.raw.applied_state()[0] == 2


def test_late_or_repeated_apply_responses_are_not_taken_for_skipped_changes() -> None:
    """The application calls `apply_conf_change` for two entries, and only then reports each as applied, twice."""
    node = ready_leader(
        async_storage_writes=True,
        disable_conf_change_validation=True,
        max_size_per_msg=1,
        max_committed_size_per_ready=1 << 10,
    )
    for step in ("l4", "l5"):
        node.raw.propose_conf_change(change(step))
        node.begin()
        node.append()
        node.raw.step(acked(node.last, node.term))
        node.begin()
        node.append()
    batches = list(node.apply_work)
    assert [[entry.index for entry in batch.entries] for batch in batches] == [[2], [3]]
    for batch in batches:
        node.apply(batch.entries)
    for batch in (*batches, *batches):
        node.raw.step_storage(batch.responses[0])
    assert node.raw.applied_state() == (3, ConfState((1, 2, 3), (4, 5)))


@BOTH_MODES
@pytest.mark.parametrize("durable", [False, True], ids=["waits", "durable"])
def test_a_change_that_a_snapshot_covers_may_be_skipped(asynchronous: bool, durable: bool) -> None:
    node = host((1,), commit=1, async_storage_writes=asynchronous)
    node.settle()
    entry = Entry(ENTRY_CONF_CHANGE_V2, 1, 2, encode_conf_change_v2(change("l4")))
    node.step(append(1, (1, 1), [entry], 1))
    node.raw.step(heartbeat(1, commit=2))
    node.begin()
    node.raw.step(snapshot_message(1, Snapshot(b"", SnapshotMetadata(ConfState((1, 2, 3), (4,)), 9, 1))))
    _forgets(node)
    if asynchronous:
        if durable:
            node.begin()
            while node.append_work:
                node.append()
        node.apply_next()
    node.settle()
    assert config(node) == "voters=(1 2 3) learners=(4)"
