"""Warnings about groups without a leader, members that refuse a group, and disks that hang."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from pyraft.host.membership import Members
from pyraft.host.runtime.stall_warnings import StallWarnings
from raftpb import ConfState

PATIENCE = 50
"""Ticks of 0.1 s after which a group without a leader is logged."""


def without_leader(number: int) -> Any:
    """A group of three on node 1, as far as `StallWarnings` looks at it."""
    members = Members(ConfState(voters=(1, 2, 3)))
    quiet = {"leader": 0, "is_resting": False, "log": SimpleNamespace(ticks_under_way=0)}
    quiet["life"] = SimpleNamespace(is_removed=False, suspended="")
    quiet["elections"] = SimpleNamespace(why_waiting="")
    return SimpleNamespace(id=1, group=number, name=f"g{number}", members=members, **quiet)


def peer(problem: str | None) -> Any:
    return SimpleNamespace(connected=problem is None, problem=problem)


def test_leaderless_groups_with_the_same_cause_share_one_warning(caplog: pytest.LogCaptureFixture) -> None:
    groups = {number: without_leader(number) for number in range(1, 6)}
    warnings = StallWarnings(0.1, lambda: {2: peer("it burns"), 3: peer(None)})
    warnings.on_ticks(PATIENCE // 2 - 1, {1: groups[1]})
    warnings.note_refusal(1, 3, "the group is not open on node 3")
    warnings.on_ticks(PATIENCE // 2, groups)
    assert not caplog.messages
    warnings.on_ticks(1, groups)
    one, others = caplog.messages
    away = "voters cannot be reached (node 2: it burns"
    assert one == f"no leader for 5 s in group g1: 2 of 3 {away}; node 3: the group is not open on node 3)"
    assert others == f"no leader for 5 s in group g2, g3, g4 and 1 more: 1 of 3 {away})"


def test_no_leader_warning_is_repeated_only_after_another_leader_is_lost(caplog: pytest.LogCaptureFixture) -> None:
    group = without_leader(1)
    warnings = StallWarnings(0.1, lambda: {2: peer(None), 3: peer(None)})
    for leader in (0, 0, 3, 0):
        group.leader = leader
        warnings.on_ticks(PATIENCE, {1: group})
    text = "no leader for 5 s in group g1: all voters can be reached; an election is under way"
    assert caplog.messages == [text, text]


def test_quiescent_group_logs_no_warning(caplog: pytest.LogCaptureFixture) -> None:
    group = without_leader(1)
    group.leader = 1
    group.is_resting = True
    warnings = StallWarnings(0.1, lambda: {2: peer(None), 3: peer(None)})
    warnings.note_refusal(1, 3, "the group is not open on node 3")
    warnings.on_ticks(2 * PATIENCE, {1: group})
    assert not caplog.messages


def test_leader_warns_once_about_a_connected_node_that_does_not_serve_the_group(
    caplog: pytest.LogCaptureFixture,
) -> None:
    group = without_leader(1)
    peers = {3: peer("it burns")}
    warnings = StallWarnings(0.1, lambda: peers)
    warnings.note_refusal(1, 3, "the group is not open on node 3")
    group.leader = 2
    warnings.on_ticks(PATIENCE, {1: group})
    group.leader = 1
    warnings.on_ticks(PATIENCE, {1: group})
    assert not caplog.messages  # the transport says why it is not connected
    peers[3] = peer(None)
    warnings.on_ticks(PATIENCE - 1, {1: group})
    assert not caplog.messages
    for _ in range(5):
        warnings.on_ticks(1, {1: group})
    assert caplog.messages == ["group g1: node 3 does not serve it: the group is not open on node 3"]


def test_warning_that_a_peer_does_not_serve_a_group_is_logged_only_once_its_messages_for_the_group_stop(
    caplog: pytest.LogCaptureFixture,
) -> None:
    group = without_leader(1)
    group.leader = 1
    warnings = StallWarnings(0.1, lambda: {3: peer(None)})
    warnings.note_refusal(1, 3, "the group is not open on node 3")
    for _ in range(5):
        warnings.on_ticks(PATIENCE - 1, {1: group})
        warnings.note_message(1, 3)
    assert not caplog.messages
    assert "node 3" not in warnings.explain(group)
    warnings.on_ticks(PATIENCE, {1: group})
    assert caplog.messages == ["group g1: node 3 does not serve it: the group is not open on node 3"]


def test_hanging_disk_logs_one_warning_per_stall_for_all_groups(caplog: pytest.LogCaptureFixture) -> None:
    groups = {number: without_leader(number) for number in range(1, 6)}
    warnings = StallWarnings(0.1, dict)
    for ticks in (PATIENCE - 1, PATIENCE, PATIENCE + 1, 0, PATIENCE):
        for group in groups.values():
            group.leader = 1
            group.log.ticks_under_way = ticks
        warnings.on_ticks(1, groups)
    text = "no write to the log has ended for 5 s: the disk is overloaded, or hangs, and holds up group "
    assert caplog.messages == [f"{text}g1, g2, g3 and 2 more"] * 2
