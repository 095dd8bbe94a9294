"""Scripted scenarios in which nodes crash, lose unsynced writes, or restart from wiped or outdated disks."""

from __future__ import annotations

import pytest
from directed import BOTH_WAYS, ON_OFF

from pyraft import InvalidMessageError, MemoryStorage
from raftpb.enums import MSG_HEARTBEAT, MSG_VOTE, MSG_VOTE_RESP
from raftpb.message import HardState, Message
from rafttest.seeds.violation import Violation
from rafttest.sim.directed.schedule import FIRST, DirectedSchedule


def hard_state(s: DirectedSchedule, n: int) -> HardState:
    return s.node(n).disk.durable.initial_state()[0]


# Disks that come back empty, or old


def test_wiped_follower_reports_log_loss_and_does_not_commit_beyond_its_log() -> None:
    """A follower acknowledges entries and then loses its disk, so the leader's heartbeats carry a commit index beyond
    the end of its log. The follower must report the suspected loss, and must not adopt that commit index.
    """
    s = DirectedSchedule(3)
    s.elect(1)
    s.propose(1, b"a", b"b")
    s.run_until_idle()
    s.crash(3)
    s.wipe(3)
    s.pass_time(2)
    assert "the log ends at 0" in s.status(3).log_loss_suspected
    assert s.node(1).raw.status().progress[3].match == FIRST + 2  # the leader believes what 3 once said
    s.crash(3)
    s.restart(3)
    s.pass_time(2)
    assert s.status(3).log_loss_suspected
    assert (s.status(3).commit, s.data(3)) == (0, [])
    s.elect(2)  # another leader believes nothing, and begins from the snapshot
    s.converge()
    assert s.data(3) == [b"a", b"b", b"converged"]


@pytest.mark.parametrize("backup", [False, True], ids=["emptied", "an old backup"])
def test_wiped_follower_causes_no_endless_append_loop_with_a_leader_that_retries_at_once(backup: bool) -> None:
    """With `retry_lost_acks_at_heartbeat` off, a leader retries a rejected append at once, as etcd raft does. A
    follower that has lost acknowledged entries can accept none of these retries, yet the two must not exchange messages
    forever.
    """
    s = DirectedSchedule(3, retry_lost_acks_at_heartbeat=False)
    s.elect(1)
    old = s.backup(3)
    s.propose(1, b"a", b"b")
    s.run_until_idle()
    s.crash(3)
    s.report_unreachable(1, 3)  # so that the leader probes
    s.restore(3, old if backup else MemoryStorage())
    s.pass_time(3)  # each refusal would bring the next append; the mail would never end
    assert s.status(3).log_loss_suspected
    s.propose(1, b"c")
    s.pass_time(1)
    assert (s.data(2), s.data(3)) == ([b"a", b"b", b"c"], [])
    s.elect(2)
    s.converge()
    assert s.data(3) == [b"a", b"b", b"c", b"converged"]


def test_follower_restored_from_a_backup_reports_log_loss_and_commits_no_stale_entry() -> None:
    """A follower is restored from a backup whose last entry a later leader has replaced. When a heartbeat carries a
    commit index beyond its log, the follower must not commit to the end of its log, since that would commit the
    replaced entry.
    """
    s = DirectedSchedule(3)
    s.elect(1)
    s.isolate(1)
    s.propose(1, b"lost")
    s.run_until_idle()
    backup = s.backup(1)
    s.elect(2)
    s.heal()
    s.propose(2, b"a", b"b")
    s.pass_time(1)
    assert s.terms(1) == [2, 3, 3, 3]
    s.crash(1)
    s.restore(1, backup)
    s.pass_time(2)
    assert s.terms(1) == [2, 2]
    assert "the log ends at 4" in s.status(1).log_loss_suspected
    assert s.status(1).commit == FIRST
    s.elect(3)
    s.converge()
    assert s.data(1) == [b"a", b"b", b"converged"]


def test_restored_backup_with_a_stale_log_of_equal_length_violates_commit_safety() -> None:
    """A follower acknowledges entry 4, and is then restored from a backup that has a different entry 4. The leader's
    next heartbeat makes it commit that wrong entry. Raft cannot detect this, which is why a node ID must never be
    reused with another log. The simulator's invariant checker must report the violation.
    """
    s = DirectedSchedule(3)
    s.elect(1)
    s.isolate(1)
    s.propose(1, b"lost")
    s.run_until_idle()
    backup = s.backup(1)
    s.elect(2)
    s.heal()
    s.pass_time(1)
    assert s.terms(1) == [2, 3]
    s.crash(1)
    s.restore(1, backup)
    with pytest.raises(Violation, match="S11: "):
        s.pass_time(2)


def test_misdelivered_heartbeat_does_not_advance_the_commit_index_of_a_lagging_follower() -> None:
    """A heartbeat for an up-to-date follower is delivered to a lagging one, whose log ends before the heartbeat's
    commit index. A second copy follows, with the lagging follower's own ID as its recipient. Neither copy may advance
    that follower's commit index.
    """
    s = DirectedSchedule(3)
    s.elect(1)
    s.cut(to=3)
    s.propose(1, b"a", b"b")
    s.run_until_idle()
    s.tick(1)
    s.handle(1)
    heartbeat = s.deliver(MSG_HEARTBEAT, to=2)[0]
    assert heartbeat.commit == FIRST + 2
    s.arrive(heartbeat, at=3)
    assert isinstance(s.refused[-1], InvalidMessageError)
    assert not s.status(3).log_loss_suspected
    s.arrive(Message(MSG_HEARTBEAT, 3, 1, heartbeat.term, commit=heartbeat.commit))
    assert "meant for another node" in s.status(3).log_loss_suspected
    assert s.status(3).commit == FIRST
    s.converge()


# Term and vote


@pytest.mark.parametrize("kept", [True, False], ids=["written", "not-written"])
def test_node_votes_again_in_a_term_after_a_restart_only_if_its_first_vote_was_not_saved(kept: bool) -> None:
    """Node 2 votes for node 1, and all nodes restart before that vote is sent. Node 3 then campaigns in the same term,
    and must win only if node 2's first vote had not reached the disk.
    """
    s = DirectedSchedule(3, pre_vote=False)
    s.campaign(1)
    s.handle(1)
    s.drop(MSG_VOTE, to=3)
    s.deliver(MSG_VOTE, to=2)
    s.ready(2)
    s.crash(1, 2, 3, keep=int(kept))
    s.restart(1, 2, 3)
    assert (hard_state(s, 2).term, hard_state(s, 2).vote) == ((2, 1) if kept else (1, 0))
    s.campaign(3)
    s.run_until_idle()
    assert s.leads(3) is not kept
    s.converge()


def test_node_that_restarts_after_sending_its_vote_does_not_vote_again_in_that_term() -> None:
    """Node 2 votes for node 1, and restarts while that vote is in flight. It must then refuse node 3 a vote in the same
    term, or both candidates would win.
    """
    s = DirectedSchedule(3, pre_vote=False)
    s.campaign(1)
    s.handle(1)
    s.drop(MSG_VOTE, to=3)
    s.deliver(MSG_VOTE, to=2)
    s.send(2)
    s.hold(MSG_VOTE_RESP, to=1)
    s.crash(2, 3)
    s.restart(2, 3)
    s.campaign(3)
    s.run_until_idle()
    assert s.leaders() == []
    s.deliver(MSG_VOTE_RESP, from_=2, to=1)
    assert s.leaders() == [1]
    s.converge()


@BOTH_WAYS
@pytest.mark.parametrize("keep", [0, 1])
def test_crash_keeps_both_term_and_vote_or_neither(keep: int, asynchronous: bool) -> None:
    """A node crashes while it saves a new term and its vote in that term. Both are stored in one disk record, so the
    node cannot restart with the term but without the vote, and vote a second time.
    """
    s = DirectedSchedule(3, pre_vote=False, async_storage_writes=asynchronous)
    s.campaign(1)
    s.handle(1)
    s.deliver(MSG_VOTE, to=2)
    s.ready(2)
    if asynchronous and keep:
        s.persist(2)
        s.drop(MSG_VOTE_RESP, from_=2)
    s.crash(2, keep=keep)
    s.restart(2)
    assert (hard_state(s, 2).term, hard_state(s, 2).vote) == ((2, 1) if keep else (1, 0))
    s.drop(MSG_VOTE, to=3)
    s.campaign(3)  # asks for term 2, too
    s.handle(3)
    s.deliver(MSG_VOTE, from_=3, to=2)
    s.handle(2)
    s.run_until_idle()
    assert s.leads(3) is not bool(keep)
    s.converge()


# Writes that did not become durable


@BOTH_WAYS
@pytest.mark.parametrize("persisted", [False, True], ids=["before-persist", "after-persist"])
def test_single_node_commits_an_entry_only_after_persisting_it(persisted: bool, asynchronous: bool) -> None:
    s = DirectedSchedule(1, async_storage_writes=asynchronous)
    s.elect(1)
    s.propose(1, b"x")
    ready = s.ready(1)
    assert [entry.data for entry in ready.entries] == [b"x"]
    assert ready.committed_entries == []
    if persisted:
        s.persist(1)
    s.crash(1)
    s.restart(1)
    s.converge()
    assert s.data(1) == [b"x"] * persisted + [b"converged"]


@BOTH_WAYS
@pytest.mark.parametrize("keep", [0, 1, 2, 9])
def test_applied_entry_survives_a_power_cut_of_all_nodes_with_unsynced_writes(keep: int, asynchronous: bool) -> None:
    """Five nodes crash at once, at different stages of writing new entries, and lose different tails of their logs.
    After they restart, all must apply the same entries, including one that was applied before the crash.
    """
    s = DirectedSchedule(5, async_storage_writes=asynchronous)
    s.elect(1)
    s.propose(1, b"applied")
    s.run_until_idle()
    s.propose(1, b"on four", b"on four too")
    s.hold(from_=4)
    s.handle(1)
    s.deliver(from_=1)
    s.handle(2)
    s.persist(3) if not asynchronous else s.handle(3)
    s.ready(4)
    s.ready(5)
    s.propose(1, b"nowhere")
    s.ready(1)
    s.crash(1, 2, 3, 4, 5, keep=keep)
    s.mailbox.clear()
    s.restart(1, 2, 3, 4, 5)
    s.converge()
    assert s.data(1)[0] == b"applied"
    assert {n: s.data(n) for n in (2, 3, 4, 5)} == dict.fromkeys((2, 3, 4, 5), s.data(1))


@ON_OFF
def test_restarted_single_voter_answers_a_read_only_after_committing_in_its_term(on: bool) -> None:
    """A sole voter applies a write and crashes before its commit index is durable. Once re-elected, it must commit in
    its new term before it answers a read. With `single_voter_reads_need_commit` off, as in etcd raft, the read misses
    the write.
    """
    s = DirectedSchedule(1, single_voter_reads_need_commit=on)
    s.elect(1)
    s.propose(1, b"x")
    s.apply(1)
    s.apply(1)
    assert s.data(1) == [b"x"]
    s.crash(1)
    s.restart(1)
    assert s.status(1).commit == FIRST
    s.campaign(1)
    while not s.leads(1):
        s.apply(1)
    s.read(1, b"r")
    if on:
        s.run_until_idle()
        assert s.answer(1, b"r") == FIRST + 2
    else:
        with pytest.raises(Violation, match="S16: "):
            s.run_until_idle()
