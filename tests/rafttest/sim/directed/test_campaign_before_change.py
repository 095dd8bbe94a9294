"""`Config.campaign_before_change`: a node may campaign with one membership change ahead of it, but never with two."""

from __future__ import annotations

import pytest
from directed import ON_OFF, plain

from pyraft import CampaignRefusal
from raftpb.enums import MSG_VOTE, TRANSITION_AUTO, TRANSITION_JOINT_EXPLICIT
from raftpb.message import ConfState
from rafttest.sim.directed.schedule import DirectedSchedule

FOUNDERS = ConfState((1, 2, 3))
ONE_CHANGE = {
    "adding": ("v4", TRANSITION_AUTO),
    "removing": ("r3", TRANSITION_AUTO),
    "joint": ("v4 v5 r2 r3", TRANSITION_JOINT_EXPLICIT),
}
TWO_CHANGES = {
    "two voters": [("v4", TRANSITION_AUTO), ("v5", TRANSITION_AUTO)],
    "through a joint configuration": [("v4 v5 r2 r3", TRANSITION_JOINT_EXPLICIT), ("", TRANSITION_AUTO)],
}


def led_by_1(on=True):
    s = DirectedSchedule(3, spares=2, **plain(async_storage_writes=True, campaign_before_change=on))
    s.elect(1)
    return s


def settle(s, *stuck):
    """Run until idle. The `stuck` nodes store, vote and answer, but apply nothing."""
    while True:
        for n in range(1, 6):
            node = s.node(n)
            while node.is_up and n in stuck and (node.raw.has_ready() or node.append_work):
                s.ready(n) if node.raw.has_ready() else s.persist(n)
            if node.is_up and n not in stuck and not node.is_idle():
                s.handle(n)
        if not s.mailbox:
            return
        s.deliver()


def split(s, side, other):
    for a in side:
        for b in other:
            s.part(a, b)


@ON_OFF
@pytest.mark.parametrize("change", ONE_CHANGE)
def test_nodes_that_cannot_apply_a_committed_change_elect_a_leader_and_commit(change, on):
    s = led_by_1(on)
    s.change(1, *ONE_CHANGE[change])
    settle(s, 1, 2, 3)
    assert s.status(2).commit == s.status(2).last_index
    s.crash(1)
    assert s.campaign(2) is (None if on else CampaignRefusal.UNAPPLIED_CONF_CHANGE)
    settle(s, 2, 3)
    assert s.leaders() == ([2] if on else [])
    if on:
        s.propose(2, b"verdict")
        settle(s, 2, 3)
        assert (s.node(2).conf, s.status(3).commit) == (FOUNDERS, s.status(2).last_index)
    s.converge()


@pytest.mark.parametrize("change", ONE_CHANGE)
def test_only_one_side_elects_a_leader_when_the_other_has_applied_one_change(change):
    s = led_by_1()
    s.change(1, *ONE_CHANGE[change])
    settle(s, 2, 3)
    split(s, (2, 3), (1, 4, 5))
    s.crash(1)
    s.restart(1)
    settle(s, 2, 3)
    assert (s.campaign(1), s.campaign(2)) == (None, None)
    settle(s, 2, 3)
    assert s.leaders() == [2]
    s.converge()


@pytest.mark.parametrize("knows_second_commit", [True, False])
@pytest.mark.parametrize("changes", TWO_CHANGES)
def test_node_with_two_changes_ahead_does_not_campaign(changes, knows_second_commit):
    """Nodes 2 and 3 are a quorum of the founders, and nodes 1, 4 and 5 one of the voters two changes later."""
    s = led_by_1()
    first, second = TWO_CHANGES[changes]
    s.change(1, *first)
    settle(s, 2, 3)
    s.change(1, *second)
    if not knows_second_commit:
        s.handle(1)
        s.deliver(to=2)
        s.deliver(to=3)
        s.cut(from_=1, to=2)
        s.cut(from_=1, to=3)
    settle(s, 2, 3)
    split(s, (2, 3), (1, 4, 5))
    refusal = s.campaign(2)
    s.campaign(4)
    settle(s, 2, 3)  # A second leader of the term would violate an invariant here.
    assert (refusal, s.leaders()) == (CampaignRefusal.UNAPPLIED_CONF_CHANGE, [4])
    s.converge()


@pytest.mark.parametrize("changes", TWO_CHANGES)
def test_candidate_that_lacks_the_second_change_finds_no_quorum_of_its_voters(changes):
    s = led_by_1()
    first, second = TWO_CHANGES[changes]
    s.change(1, *first)
    settle(s, 2, 3)
    s.isolate(2)
    s.change(1, *second)
    settle(s, 2, 3)
    s.heal()
    s.cut(MSG_VOTE, to=1)
    assert s.campaign(2) is None
    settle(s, 2, 3)
    assert not s.leads(2)
    s.converge()


def test_leader_appends_no_change_before_it_has_applied_the_one_that_it_was_elected_with():
    s = led_by_1()
    s.change(1, "v4")
    settle(s, 1, 2, 3)
    s.campaign(2)
    settle(s, 1, 2, 3)
    assert s.leaders() == [2]
    s.change(2, "v5")
    s.converge()
    assert s.checker.conf == ConfState((1, 2, 3, 4))


@pytest.mark.parametrize("change", ["r2", "l2"], ids=["removal", "demotion"])
def test_candidate_that_applies_the_loss_of_its_own_vote_does_not_become_the_leader(change):
    s = led_by_1()
    s.change(1, change)
    settle(s, 2)
    assert s.campaign(2) is None
    s.handle(2)  # It applies the change while its requests are on their way.
    settle(s)
    assert not s.leads(2)
    s.converge()
