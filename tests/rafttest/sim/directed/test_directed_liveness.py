"""What `lazy_appends` and `guard_ready` put off is done without a tick, so that no heartbeat can hide a stall."""

from __future__ import annotations

import pytest
from directed import BOTH_WAYS
from test_directed_replication import all_but_apply

from raftpb.enums import MSG_APP_RESP
from rafttest.sim.directed.schedule import FIRST, DirectedSchedule

WRITES = [b"%d" % number for number in range(7)]


@BOTH_WAYS
@pytest.mark.parametrize("window", [1, 2, 256])
@pytest.mark.parametrize("size", [0, 1 << 20])
@pytest.mark.parametrize("voters", [1, 3])
def test_a_burst_is_applied_by_every_member(asynchronous: bool, window: int, size: int, voters: int) -> None:
    s = DirectedSchedule(
        voters,
        learners=1,
        async_storage_writes=asynchronous,
        max_inflight_msgs=window,
        max_size_per_msg=size,
        max_committed_size_per_ready=100,
    )
    s.elect(1)
    s.propose(1, *WRITES)
    s.run_until_idle()
    assert [s.data(n) for n in range(1, voters + 2)] == [WRITES] * (voters + 1)


@BOTH_WAYS
def test_a_follower_whose_window_was_full_during_the_commit_learns_of_it(asynchronous: bool) -> None:
    s = DirectedSchedule(3, async_storage_writes=asynchronous, max_inflight_msgs=1)
    s.elect(1)
    s.hold(MSG_APP_RESP, from_=3)
    s.propose(1, b"a")
    s.run_until_idle()
    assert (s.data(2), s.data(3)) == ([b"a"], [])
    s.release()
    s.run_until_idle()
    assert s.data(3) == [b"a"]


@BOTH_WAYS
def test_a_transfer_completes_with_entries_that_no_ready_has_sent_yet(asynchronous: bool) -> None:
    s = DirectedSchedule(3, async_storage_writes=asynchronous, max_size_per_msg=0, max_committed_size_per_ready=100)
    s.elect(1)
    s.propose(1, *WRITES)
    s.transfer(1, 2)
    s.run_until_idle()
    assert s.leaders() == [2]
    assert [s.data(n) for n in (1, 2, 3)] == [WRITES] * 3


@BOTH_WAYS
@pytest.mark.parametrize("removed", [1, 3], ids=["leader", "follower"])
@pytest.mark.parametrize("skip_bcast_commit", [False, True])
def test_every_node_learns_of_a_removal(asynchronous: bool, removed: int, skip_bcast_commit: bool) -> None:
    s = DirectedSchedule(3, async_storage_writes=asynchronous, skip_bcast_commit=skip_bcast_commit)
    s.elect(1)
    s.change(1, f"r{removed}")
    s.run_until_idle()
    assert [s.status(n).applied for n in (1, 2, 3)] == [FIRST + 1] * 3
    s.converge()


@BOTH_WAYS
def test_a_follower_answers_a_read_that_arrives_with_the_commit(asynchronous: bool) -> None:
    s = DirectedSchedule(3, async_storage_writes=asynchronous)
    s.elect(1)
    s.hold(MSG_APP_RESP)
    s.propose(1, b"a")
    s.run_until_idle()
    s.deliver(MSG_APP_RESP, from_=2)
    s.read(3, b"read")
    s.run_until_idle()
    assert s.answer(3, b"read") == FIRST + 1


def waiting_snapshot() -> DirectedSchedule:
    """Node 3 has received a snapshot, while its apply thread still has an older entry."""
    s = DirectedSchedule(3, async_storage_writes=True)
    s.elect(1)
    s.pause(3)
    s.propose(1, b"a")
    all_but_apply(s, 3)
    s.report_unreachable(1, 3)
    s.propose(1, b"b")
    s.run_until_idle()
    s.compact(1)
    s.mailbox.clear()
    s.tick(1)
    all_but_apply(s, 3)
    assert (s.status(3).commit, s.data(3)) == (FIRST + 2, [])
    return s


def test_a_follower_whose_snapshot_waits_keeps_its_leader_in_office_and_then_catches_up() -> None:
    s = waiting_snapshot()
    s.crash(2)
    s.propose(1, b"c")
    s.read(1, b"read")
    for _ in range(30):
        s.tick(1)
        all_but_apply(s, 3)
    assert (s.leaders(), s.answer(1, b"read")) == ([1], FIRST + 2)
    s.resume(3)
    s.run_until_idle()
    assert s.data(1) == s.data(3) == [b"a", b"b", b"c"]


def test_a_vote_that_waits_behind_a_snapshot_is_given_once_the_entries_are_applied() -> None:
    s = waiting_snapshot()
    s.crash(1)
    for n in (2, 3):
        s.forget_leader(n)
    s.campaign(2)
    all_but_apply(s, 3)
    assert s.leaders() == []
    s.resume(3)
    s.run_until_idle()
    assert s.leaders() == [2]
    s.converge()
