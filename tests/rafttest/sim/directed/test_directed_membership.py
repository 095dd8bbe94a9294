"""Scripted scenarios in which crashes, elections and partitions interrupt membership changes."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from directed import BOTH_WAYS, ON_OFF

from pyraft import CampaignRefusal, DropReason, ProposalDroppedError
from raftpb.confchange import AnyConfChange, ConfChange, ConfChangeV2, parse_changes
from raftpb.enums import (
    ADD_NODE,
    MSG_APP,
    MSG_APP_RESP,
    MSG_HEARTBEAT,
    MSG_PROP,
    MSG_SNAP,
    MSG_TIMEOUT_NOW,
    TRANSITION_JOINT_EXPLICIT,
    TRANSITION_JOINT_IMPLICIT,
)
from raftpb.message import ConfState, Message
from rafttest.seeds.violation import Violation
from rafttest.sim.directed.schedule import FIRST, DirectedSchedule


def write_only(s: DirectedSchedule, *nodes: int) -> None:
    """`nodes` write and answer, and do not get round to applying; asynchronous writes only."""
    for n in nodes:
        node = s.node(n)
        while node.raw.has_ready() or node.append_work:
            if node.raw.has_ready():
                s.ready(n)
            else:
                s.persist(n)


# Joint configurations


@pytest.mark.long
@BOTH_WAYS
@pytest.mark.parametrize("steps", range(12))
def test_joint_change_is_completed_or_dropped_wherever_the_leader_crashes(steps: int, asynchronous: bool) -> None:
    """Node 4 is replacing leader 1 through a joint configuration with auto-leave, and each case crashes the leader at a
    different point. The group must end up in the old or the new configuration, and never stay in the joint one.
    """
    s = DirectedSchedule(3, spares=1, async_storage_writes=asynchronous)
    s.elect(1)
    s.change(1, "v4 r1")
    for step in range(steps):
        if step % 2 and s.mailbox:
            s.deliver()
        elif step % 4:
            s.handle(2, 3, 4)
        elif s.node(1).is_up:
            s.handle(1)
    s.crash(1)
    s.mailbox.clear()
    s.isolate(1)
    s.pass_time(40)
    assert len(s.leaders()) == 1
    s.converge()
    assert s.checker.conf in (ConfState((1, 2, 3)), ConfState((2, 3, 4)))


def test_new_leader_auto_leaves_a_joint_configuration_that_it_applied_as_follower() -> None:
    """A leader commits an entry that begins a joint configuration, and crashes before it replicates an entry to leave
    it. A follower applies the first entry, and is elected afterwards. Leaders normally propose to leave at the moment
    when they apply that entry, which for this leader has passed. It must leave the joint configuration all the same.
    """
    s = DirectedSchedule(3, spares=1)
    s.elect(1)
    s.change(1, "v4 r1")
    s.handle(1)
    s.deliver(MSG_APP)
    s.handle(2, 3)
    s.deliver(MSG_APP_RESP)
    s.apply(1)
    s.crash(1)
    s.run_until_idle()
    assert s.node(2).conf == ConfState((2, 3, 4), (), (1, 2, 3), (), True)
    s.elect(2)
    s.converge()
    assert s.checker.conf == ConfState((2, 3, 4))


def test_leader_appends_only_one_entry_to_leave_a_joint_configuration() -> None:
    """A leader has automatically proposed to leave a joint configuration. Before that entry commits, the leader applies
    other entries and gets a manual request to leave. Neither may append a second entry that leaves.
    """
    s = DirectedSchedule(3, spares=1)
    s.elect(1)
    s.change(1, "v4 r3")
    s.handle(1)
    for data in (b"a", b"b"):
        s.propose(1, data)
        s.handle(1)
    s.drop(to=3)
    s.deliver(to=2)
    s.handle(2)
    for acknowledgement in s.drop(MSG_APP_RESP, from_=2):
        s.arrive(acknowledgement)
        s.handle(1)
    assert s.node(1).conf.auto_leave
    assert s.data(1) == [b"a", b"b"]
    s.change(1, "")
    s.run_until_idle()
    committed = s.checker.truth.values()
    assert len([truth for truth in committed if truth.is_conf_change()]) == 2
    assert len([truth for truth in committed if not truth.data and not truth.is_conf_change()]) == 2
    assert s.node(1).conf == ConfState((1, 2, 4))
    s.converge()


def test_sole_voter_can_be_reelected_during_its_own_demotion_and_complete_it() -> None:
    """Node 1, the only voter, enters a joint configuration to swap roles with a learner. A partition makes it step
    down, and then heals. A new leader needs a majority of the outgoing voters, which is node 1 alone. Its vote must
    therefore still count, so that it can be re-elected and finish the swap.
    """
    s = DirectedSchedule(1, learners=1)
    s.elect(1)
    s.change(1, "v2 l1", TRANSITION_JOINT_EXPLICIT)
    s.run_until_idle()
    assert s.node(1).conf == ConfState((2,), (), (1,), (1,))
    s.part(1, 2)
    s.pass_time(20, 1)
    assert s.leaders() == []
    s.heal()
    s.elect(1)
    s.change(1, "")
    s.converge()
    assert s.node(1).conf == ConfState((2,), (1,))
    assert s.leaders() == [2]


def target_crashes(s: DirectedSchedule) -> None:
    s.crash(2)
    s.pass_time(11)
    s.restart(2)


def to_oneself_and_once_more(s: DirectedSchedule) -> None:
    s.transfer(1, 1)
    s.transfer(1, 2)


TRANSFERS_IN_VAIN: dict[str, Callable[[DirectedSchedule], object]] = {
    "times out": lambda s: s.pass_time(11),
    "to oneself": lambda s: s.transfer(1, 1),
    "to another": lambda s: s.transfer(1, 3),
    "target crashes": target_crashes,
    "to oneself and once more": to_oneself_and_once_more,
}


@pytest.mark.long
@BOTH_WAYS
@ON_OFF
@pytest.mark.parametrize("end", TRANSFERS_IN_VAIN)
def test_idle_leader_retries_auto_leave_after_a_failed_leadership_transfer(
    end: str, on: bool, asynchronous: bool
) -> None:
    """A leader enters a joint configuration while it is transferring its leadership. Proposals are dropped during a
    transfer, including its automatic proposal to leave the joint configuration. The transfer then fails, and no write
    follows that would trigger another attempt. With `retry_auto_leave` on, the leader must propose to leave again by
    itself.
    """
    s = DirectedSchedule(3, async_storage_writes=asynchronous, retry_auto_leave=on)
    s.elect(1)
    s.cut(MSG_TIMEOUT_NOW)
    s.change(1, "l3 v3", TRANSITION_JOINT_IMPLICIT)
    s.handle(1)
    s.deliver(MSG_APP)
    s.handle(2, 3)
    assert s.transfer(1, 2) is None
    s.run_until_idle()
    assert s.node(1).conf == ConfState((1, 2, 3), (), (1, 2, 3), (), True)
    TRANSFERS_IN_VAIN[end](s)
    s.pass_time(30)
    assert s.leaders() == [1]
    assert bool(s.node(1).conf.voters_outgoing) is not on
    s.converge()  # a write reminds any leader
    assert s.checker.conf == ConfState((1, 2, 3))


# Changes that nobody can apply


@pytest.mark.long
@BOTH_WAYS
@pytest.mark.parametrize(
    "impossible",
    [
        pytest.param(ConfChangeV2(parse_changes("r1 r2 r3")), id="no voter left"),
        pytest.param(ConfChange(ADD_NODE, 4), id="simple, in a joint configuration"),
        pytest.param(ConfChangeV2((), TRANSITION_JOINT_EXPLICIT), id="joint twice"),
    ],
)
def test_invalid_conf_change_committed_by_a_non_validating_leader_has_no_effect(
    impossible: AnyConfChange, asynchronous: bool
) -> None:
    """A leader with validation disabled commits an invalid conf change. It must have no effect on any node, even when
    it is applied again after a restart. A validating leader must refuse the same change, even if a follower forwards
    it.
    """
    s = DirectedSchedule(
        3, spares=1, async_storage_writes=asynchronous, own={1: {"disable_conf_change_validation": True}}
    )
    s.elect(1)
    if len(impossible.as_v2().changes) != 3:
        s.change(1, "l3", TRANSITION_JOINT_EXPLICIT)
        s.run_until_idle()
    before = s.checker.conf
    s.node(1).raw.propose_conf_change(impossible)
    s.propose(1, b"a")
    s.run_until_idle()
    for n in (1, 2, 3):
        assert s.node(n).conf == before
        s.crash(n)
        s.restart(n)
        s.run_until_idle()
    s.elect(2)
    for n in (1, 2, 3):
        assert s.node(n).conf == before
        assert s.data(n) == [b"a"]
    for n in (2, 3):
        s.node(n).raw.propose_conf_change(impossible)
        if n != 2:
            s.handle(n)
            s.deliver(MSG_PROP)
        assert len(s.ready(2).refused_conf_changes) == 1
        s.run_until_idle()
    s.converge()
    assert s.checker.conf == before


# Changes that are not applied yet


@pytest.mark.parametrize("old_form", [False, True], ids=["v2", "v1"])
def test_node_with_unapplied_conf_changes_refuses_to_campaign_even_on_timeout_now(old_form: bool) -> None:
    """Leader 1 of voters 1, 2 and 3 adds nodes 4 and 5. Nodes 2 and 3 commit both changes, but do not apply them yet.
    They are a majority of the old configuration, while nodes 1, 4 and 5 are a majority of the new one. Each majority
    could have its own leader, so node 2 must refuse to campaign.
    """
    s = DirectedSchedule(3, spares=2, async_storage_writes=True)
    s.elect(1)
    s.pause(2, 3)
    for n in (4, 5):
        if old_form:
            s.node(1).raw.propose_conf_change(ConfChange(ADD_NODE, n))
        else:
            s.change(1, f"v{n}")
        for _ in range(8):
            s.run_until_idle()
            for slow in (2, 3):
                if any(m.to == slow for m in s.mailbox):
                    s.deliver(to=slow)
            write_only(s, 2, 3)
    assert s.node(1).conf.voters == (1, 2, 3, 4, 5)
    for slow in (2, 3):
        assert s.status(slow).commit == s.status(1).commit
        assert s.node(slow).conf.voters == (1, 2, 3)
    s.isolate(1)
    s.forget_leader(3)
    assert s.campaign(2) is CampaignRefusal.UNAPPLIED_CONF_CHANGE
    s.arrive(Message(MSG_TIMEOUT_NOW, 2, 1, 2))
    assert s.status(2).anomalies.ignored_timeout_now == 1
    write_only(s, 2, 3)
    assert s.leaders() == [1]
    s.converge()


def test_new_leader_refuses_a_conf_change_while_an_inherited_one_is_unapplied() -> None:
    """A new leader's log holds a conf change from its predecessor, which may be committed. It must refuse a second
    change until the first is applied, because the two together could produce majorities that do not overlap.
    """
    s = DirectedSchedule(3, spares=2)
    s.elect(1)
    s.hold(MSG_APP_RESP)
    s.change(1, "v4")
    s.handle(1)
    s.deliver(MSG_APP, to=2)
    s.handle(2)
    s.crash(1)
    s.mailbox.clear()
    s.elect(2)
    s.change(2, "v5")
    ready = s.ready(2)
    assert [refused.index for refused in ready.refused_conf_changes] == [FIRST + 3]
    s.handle(2)
    s.converge()
    assert s.checker.conf == ConfState((1, 2, 3, 4))


def test_checker_detects_a_snapshot_with_the_configuration_of_a_later_index() -> None:
    """A snapshot must hold the configuration as of its own index. This test makes one that lists node 2 as a learner at
    an index before node 2 was demoted, and the simulator's invariant checker must report it.
    """
    s = DirectedSchedule(3)
    s.elect(1)
    s.isolate(3)
    s.propose(1, b"a")
    s.change(1, "l2")
    s.run_until_idle()
    node, before = s.node(1), FIRST + 1
    assert node.conf == ConfState((1, 3), (2,))
    node.disk.keep_snapshot(before, node.conf, s.checker.states[before], before)
    s.checker.compacted(1, node.disk.cache)
    s.heal()
    with pytest.raises(Violation, match="S14: "):
        s.pass_time(2)


def test_apply_conf_change_returns_the_membership_as_of_its_entry_despite_a_newer_pending_snapshot() -> None:
    """A follower has committed two conf changes, but has not applied them. It receives a snapshot that includes a
    third, and only then applies the first two. An application stores the result of `apply_conf_change` in its own
    snapshots, and may restart from one. Each call must therefore return the membership as of its own entry, and not
    that of the received snapshot.
    """
    s = DirectedSchedule(3, spares=2, async_storage_writes=True)
    s.elect(1)
    s.pause(3)
    for steps in ("l4", "l5"):
        s.change(1, steps)
        s.run_until_idle()
        while s.mailbox:
            s.deliver(to=3)
            write_only(s, 3)
            s.run_until_idle()
    s.change(1, "r4")
    s.run_until_idle()
    s.drop(to=3)
    s.compact(1)
    s.report_unreachable(1, 3)
    s.tick(1)
    s.run_until_idle()
    s.deliver(MSG_HEARTBEAT, to=3)
    s.ready(3)
    s.run_until_idle()
    s.deliver(MSG_SNAP, to=3)
    node = s.node(3)
    assert node.raw.status().config.conf_state() == ConfState((1, 2, 3), (5,))
    for learners in ((4,), (4, 5)):
        s.apply(3)
        assert node.conf == ConfState((1, 2, 3), learners)
    assert node.raw.status().config.conf_state() == ConfState((1, 2, 3), (5,))
    s.compact(3)
    s.crash(3, keep=9)
    s.resume(3)
    s.restart(3)
    assert node.conf == node.raw.status().config.conf_state() == ConfState((1, 2, 3), (4, 5))
    s.converge()
    assert s.checker.conf == ConfState((1, 2, 3), (5,))


# Leaders that go


@pytest.mark.parametrize("steps_down", [True, False], ids=["steps-down", "leads-on"])
def test_leader_that_removed_itself_drops_proposals_and_can_be_replaced(steps_down: bool) -> None:
    s = DirectedSchedule(3, step_down_on_removal=steps_down)
    s.elect(1)
    s.hold(MSG_APP_RESP, from_=3)
    s.change(1, "r1")
    s.run_until_idle()
    assert s.leaders() == ([] if steps_down else [1])
    assert s.node(1).conf == ConfState((2, 3))
    with pytest.raises(ProposalDroppedError) as dropped:
        s.propose(1, b"x")
    assert dropped.value.reason is (DropReason.NO_LEADER if steps_down else DropReason.NOT_MEMBER)
    s.release()
    s.run_until_idle()
    s.isolate(1)
    s.pass_time(60, 2, 3)
    assert s.status(2).soft_state.leader in {2, 3}
    s.heal()
    s.converge()
    assert s.checker.conf == ConfState((2, 3))


@pytest.mark.parametrize("steps_down", [True, False], ids=["steps-down", "leads-on"])
def test_write_that_finishes_after_the_leaders_removal_is_still_marked_stable(steps_down: bool) -> None:
    """A leader starts an asynchronous write of log entries. It applies its own removal from the group, and then the
    write finishes. The node no longer counts towards a quorum, but it must still mark the written entries as stable.
    """
    s = DirectedSchedule(2, async_storage_writes=True, step_down_on_removal=steps_down)
    s.elect(1)
    s.change(1, "r1")
    s.ready(1)
    s.persist(1)
    s.propose(1, b"under way")
    s.ready(1)
    s.deliver(MSG_APP)
    s.handle(2)
    s.deliver(MSG_APP_RESP)
    node = s.node(1)
    while node.raw.has_ready():
        s.ready(1)
    s.apply(1)
    assert node.conf == ConfState((2,))
    assert node.append_work
    assert s.leads(1) is not steps_down
    s.handle(1)
    state = node.raw.export_state()
    assert state.log.unstable.offset == state.log.unstable.base + len(state.log.unstable.entries) == FIRST + 3, (
        "all that was written is known to be durable"
    )
    assert state.anomalies.ignored_storage_answers == 0
    s.isolate(1)
    s.pass_time(40, 2)
    s.converge()


@pytest.mark.parametrize("when", ["before it hears", "as candidate", "as leader"])
def test_cluster_has_one_leader_after_the_transfer_target_crashes(when: str) -> None:
    """A leadership transfer whose target crashes may block proposals for at most one election timeout. After that,
    either the old leader continues or another leader is elected.
    """
    s = DirectedSchedule(3)
    s.elect(1)
    assert s.transfer(1, 2) is None
    s.handle(1)
    with pytest.raises(ProposalDroppedError):
        s.propose(1, b"too early")
    if when == "before it hears":
        s.crash(2)
        s.deliver(MSG_TIMEOUT_NOW)
    else:
        s.deliver(MSG_TIMEOUT_NOW)
        s.handle(2)
        if when == "as leader":
            s.hold(MSG_APP, from_=2)
            s.run_until_idle()
            assert s.leads(2)
        s.crash(2)
        s.mailbox.clear()
        s.release()
    s.pass_time(10)
    if when == "before it hears":
        assert s.leaders() == [1]
        s.propose(1, b"x")
    s.pass_time(40)
    assert len(s.leaders()) == 1
    s.converge()


@pytest.mark.parametrize("steps", ["l2", "r2"], ids=["demoted", "removed"])
def test_transfer_is_aborted_when_its_target_is_demoted_or_removed(steps: str) -> None:
    s = DirectedSchedule(3)
    s.elect(1)
    s.hold(to=2)
    s.change(1, steps)
    s.handle(1)
    assert s.transfer(1, 2) is None
    s.deliver(MSG_APP, to=3)
    s.handle(3)
    s.deliver(MSG_APP_RESP, from_=3)
    s.handle(1)
    assert s.status(1).lead_transferee == 0
    s.propose(1, b"x")
    s.converge()


def test_removed_node_no_longer_counts_towards_the_quorum_size() -> None:
    """Two connected nodes out of four voters are no majority, so they cannot commit. Once one of the other voters is
    removed, the same two are a majority of three and must be able to commit.
    """
    s = DirectedSchedule(4)
    s.elect(1)
    s.isolate(3)
    s.isolate(4)
    s.propose(1, b"x")
    s.run_until_idle()
    assert s.data(1) == []  # two of four
    s.heal()
    s.isolate(4)
    s.run_until_idle()
    s.change(1, "r4")
    s.pass_time(2)
    s.isolate(3)
    s.propose(1, b"y")
    s.run_until_idle()
    assert s.data(1) == [b"x", b"y"]
    s.converge()
