"""Stale responses: those from before a restart, from an earlier term, or to an earlier request.

There is one scenario for each place where a response is matched to its request. Votes are in
`test_directed_elections.py`, storage responses in `test_durability.py`, and a late MsgTimeoutNow in
`test_directed_reads.py`. The invariants are checked after each step.
"""

from __future__ import annotations

import pytest
from directed import BOTH_WAYS, plain

from pyraft import Role
from raftpb.enums import (
    MSG_APP,
    MSG_APP_RESP,
    MSG_HEARTBEAT,
    MSG_HEARTBEAT_RESP,
    MSG_PRE_VOTE,
    MSG_PRE_VOTE_RESP,
    MSG_READ_INDEX_RESP,
    MSG_SNAP,
)
from raftpb.message import Message
from rafttest.seeds.violation import Violation
from rafttest.sim.directed.schedule import DirectedSchedule


def granted_late(asynchronous: bool) -> tuple[DirectedSchedule, Message]:
    """2 has granted 1 its pre-vote; before the answer arrives, 1 crashes and runs again."""
    s = DirectedSchedule(3, pre_vote=True, check_quorum=False, async_storage_writes=asynchronous)
    s.campaign(1)
    s.handle(1)
    s.drop(MSG_PRE_VOTE, to=3)
    s.deliver(MSG_PRE_VOTE, to=2)
    s.handle(2)
    late = s.drop(MSG_PRE_VOTE_RESP, to=1)
    s.crash(1)
    s.restart(1)
    return s, late[0]


@BOTH_WAYS
def test_pre_vote_granted_before_a_restart_starts_no_campaign(asynchronous: bool) -> None:
    s, late = granted_late(asynchronous)
    term = s.status(1).term
    s.arrive(late)
    s.handle(1)
    assert (s.status(1).term, s.status(1).soft_state.role) == (term, Role.StateFollower)
    s.converge()


@BOTH_WAYS
def test_pre_vote_granted_before_a_restart_does_not_count_as_a_real_vote(asynchronous: bool) -> None:
    """A node requests pre-votes, restarts, and requests them again. A delayed grant of its first request also fits the
    second, so it makes the node a candidate, but it must not make it the leader.
    """
    s, late = granted_late(asynchronous)
    s.isolate(1)
    s.campaign(1)
    s.handle(1)
    s.arrive(late)
    s.handle(1)
    assert s.status(1).soft_state.role is Role.StateCandidate
    s.elect(2)
    assert s.leaders() == [2]
    s.converge()


def test_reelected_leader_ignores_an_append_response_from_before_its_crash() -> None:
    """Leader 1 sends an entry that it is still writing, node 2 acknowledges it, and node 1 loses it in a crash. Once
    re-elected, node 1 has a different entry at that index, so it must not count node 2's delayed acknowledgement.
    """
    s = DirectedSchedule(3, **plain(async_storage_writes=True))
    s.elect(1)
    s.propose(1, b"lost")
    s.ready(1)
    s.drop(MSG_APP, to=3)
    s.deliver(MSG_APP, to=2)
    s.handle(2)
    late = s.drop(MSG_APP_RESP, from_=2)
    s.crash(1)
    s.restart(1)
    s.isolate(2)
    s.elect(1)
    assert s.node(1).raw.status().progress[2].match == 0
    s.arrive(late[0])
    s.handle(1)
    assert s.node(1).raw.status().progress[2].match == 0
    s.converge()
    assert s.data(2) == [b"converged"]


@BOTH_WAYS
def test_heartbeat_response_from_an_earlier_term_does_not_confirm_a_new_read(asynchronous: bool) -> None:
    """A leader numbers its reads, and reuses the numbers after a restart. A heartbeat response from before the restart
    can thus carry the number of a new read. It must not confirm that read, which would miss a write that a newer leader
    has committed.
    """
    s = DirectedSchedule(3, **plain(async_storage_writes=asynchronous))
    s.elect(1)
    s.read(1, b"first")
    s.handle(1)
    s.drop(MSG_HEARTBEAT, to=3)
    s.deliver(MSG_HEARTBEAT, to=2)
    s.handle(2)
    late = s.drop(MSG_HEARTBEAT_RESP, from_=2)
    s.crash(1)
    s.restart(1)
    s.elect(1)
    s.isolate(1)
    s.elect(3)
    s.propose(3, b"new")
    s.run_until_idle()
    s.read(1, b"second")
    s.handle(1)
    assert s.leads(1)
    s.arrive(late[0])
    s.handle(1)
    assert s.answer(1, b"second") is None
    s.converge()


def asked_late(asynchronous: bool) -> tuple[DirectedSchedule, Message]:
    """Follower 2 has asked; the answer is late."""
    s = DirectedSchedule(3, **plain(async_storage_writes=asynchronous))
    s.elect(1)
    s.read(2, b"r")
    s.hold(MSG_READ_INDEX_RESP)
    s.run_until_idle()
    late = s.drop(MSG_READ_INDEX_RESP, to=2)
    s.release()
    return s, late[0]


@BOTH_WAYS
def test_read_index_response_from_before_a_restart_is_ignored(asynchronous: bool) -> None:
    s, late = asked_late(asynchronous)
    s.crash(2)
    s.restart(2)
    s.arrive(late)
    s.handle(2)
    assert s.answer(2, b"r") is None
    assert s.node(2).raw.status().anomalies.ignored_read_answers == 1
    s.converge()


@BOTH_WAYS
def test_duplicate_read_index_response_is_ignored(asynchronous: bool) -> None:
    s, late = asked_late(asynchronous)
    s.arrive(late)
    s.handle(2)
    assert s.answer(2, b"r") is not None
    s.arrive(late)
    s.handle(2)
    assert s.node(2).raw.status().anomalies.ignored_read_answers == 1
    s.converge()


def test_reusing_a_read_context_after_a_restart_can_give_a_stale_read() -> None:
    """A ReadIndex response is matched to its request only by the caller's context bytes. If a restarted node reuses a
    context, a delayed response gives it a stale index. `RawNode.read_index` therefore requires contexts to be unique
    across restarts.
    """
    s, late = asked_late(asynchronous=False)
    s.crash(2)
    s.restart(2)
    s.propose(1, b"new")
    s.run_until_idle()
    s.read(2, b"r")
    s.arrive(late)
    with pytest.raises(Violation, match="S16: "):
        s.handle(2)


@BOTH_WAYS
def test_read_index_response_from_the_previous_leader_is_ignored(asynchronous: bool) -> None:
    s, late = asked_late(asynchronous)
    s.elect(3)
    s.arrive(late)
    s.handle(2)
    assert s.answer(2, b"r") is None
    s.converge()


@BOTH_WAYS
def test_follower_catches_up_despite_a_late_failure_report_for_an_earlier_snapshot(asynchronous: bool) -> None:
    s = DirectedSchedule(3, **plain(async_storage_writes=asynchronous))
    s.elect(1)
    s.isolate(3)
    s.propose(1, b"a", b"b")
    s.run_until_idle()
    s.compact(1)
    s.heal()
    s.hold(MSG_SNAP)
    s.pass_time(2)
    s.drop(MSG_SNAP)
    s.report_snapshot(1, 3, arrived=False)
    s.pass_time(2)
    second = s.drop(MSG_SNAP)
    s.report_snapshot(1, 3, arrived=False)
    s.arrive(second[0])
    s.converge()
    assert s.data(3) == s.data(1)


@BOTH_WAYS
def test_read_index_response_from_a_non_leader_is_ignored(asynchronous: bool) -> None:
    s, late = asked_late(asynchronous)
    s.arrive(Message(MSG_READ_INDEX_RESP, 2, 3, late.term, index=late.index, entries=late.entries))
    s.handle(2)
    assert s.answer(2, b"r") is None
    assert s.node(2).raw.status().anomalies.ignored_read_answers == 1
    s.arrive(late)
    s.handle(2)
    assert s.answer(2, b"r") == late.index
    s.converge()
