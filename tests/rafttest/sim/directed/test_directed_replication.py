"""Scripted replication scenarios with old entries, stale acknowledgements, diverging logs and late writes."""

from __future__ import annotations

import pytest
from directed import BOTH_WAYS, plain

from pyraft import DropReason, ProgressState, ProposalDroppedError
from raftpb.enums import MSG_APP, MSG_APP_RESP, MSG_HEARTBEAT, MSG_SNAP
from raftpb.message import Message
from rafttest.sim.directed.schedule import FIRST, DirectedSchedule


def match(s: DirectedSchedule, leader: int, n: int) -> int:
    return s.node(leader).raw.status().progress[n].match


def lead_unheard(s: DirectedSchedule, n: int) -> None:
    """`n` is elected, perhaps at the second attempt, and none of its appends arrives by itself."""
    s.hold(MSG_APP, from_=n)
    s.campaign(n)
    s.run_until_idle()
    if not s.leads(n):
        s.elect(n)


def fail(s: DirectedSchedule, n: int) -> None:
    """`n` crashes, and everything that is on its way is lost."""
    s.crash(n)
    s.mailbox.clear()
    s.release()


# Committing


@BOTH_WAYS
def test_leader_does_not_commit_an_older_terms_entry_by_counting_replicas(asynchronous: bool) -> None:
    """As in Figure 8 of the Raft paper, an entry of term 2 is on four of five nodes under a leader of term 4. The
    leader must not commit it, because node 5, whose log ends in term 3, can still be elected and replace it.
    """
    s = DirectedSchedule(
        5, **plain(async_storage_writes=asynchronous, max_size_per_msg=0, max_committed_size_per_ready=100)
    )
    s.elect(1)
    s.hold(MSG_APP, from_=1)
    s.propose(1, b"old")
    s.handle(1)
    s.deliver(MSG_APP, to=2)
    s.handle(2)
    fail(s, 1)
    lead_unheard(s, 5)
    fail(s, 5)
    assert (s.terms(2), s.terms(5)) == ([2, 2], [2, 3])
    s.restart(1)
    lead_unheard(s, 1)
    for _ in range(2):  # they refuse entry 5, for they lack 4; then 4 comes alone
        s.deliver(MSG_APP, to=3)
        s.deliver(MSG_APP, to=4)
        s.run_until_idle()
    assert (s.terms(3), s.terms(4), match(s, 1, 3), match(s, 1, 4)) == ([2, 2], [2, 2], FIRST + 1, FIRST + 1)
    assert s.status(1).commit == FIRST
    fail(s, 1)
    s.restart(5)
    lead_unheard(s, 5)
    s.release()
    s.run_until_idle()
    assert s.terms(2) == s.terms(4) == [2, 3, s.status(5).term]
    s.converge()
    assert s.data(1) == [b"converged"]


def test_empty_append_does_not_commit_a_followers_divergent_tail() -> None:
    """A follower's log ends in uncommitted entries of an old term. A new leader commits different entries at those
    indexes. The follower then gets an empty MsgApp that matches its log just before the old entries and carries the new
    commit index. A pyraft leader sends empty appends only to followers that it believes up to date, but other
    implementations may differ. The follower must not commit its old entries.
    """
    s = DirectedSchedule(3, **plain())
    s.elect(3)
    s.hold(MSG_APP, from_=3)
    s.propose(3, b"lost", b"lost too")
    s.handle(3)
    s.mailbox.clear()
    s.release()
    s.hold(to=3)
    s.elect(2)
    s.propose(2, b"a")
    s.run_until_idle()
    assert s.terms(3) == [2, 2, 2]
    s.arrive(Message(MSG_APP, 3, 2, s.status(2).term, 2, FIRST, [], s.status(2).commit))
    assert s.status(2).commit == FIRST + 2
    assert s.status(3).commit == FIRST
    s.handle(3)
    s.converge()
    assert s.data(3) == [b"a", b"converged"]


def test_append_response_from_an_earlier_term_does_not_advance_the_match_index() -> None:
    """Node 2 acknowledges two entries of leader 1, and a later leader overwrites them on node 2. The acknowledgement
    arrives when node 1 leads again, and must be ignored because node 2 no longer has those entries.
    """
    s = DirectedSchedule(5, **plain())
    s.elect(1)
    s.hold(MSG_APP, from_=1)
    s.propose(1, b"a", b"b")
    s.handle(1)
    s.deliver(MSG_APP, to=2)
    s.handle(2)
    late = s.drop(MSG_APP_RESP, from_=2)
    s.mailbox.clear()
    lead_unheard(s, 3)
    s.deliver(MSG_APP, to=2)
    s.handle(2)
    fail(s, 3)
    assert s.terms(2) == [2, 3]
    s.hold(MSG_APP, to=2)
    s.elect(1)
    assert s.terms(1) == [2, 2, 2, 4]
    for m in late:
        s.arrive(m)
    assert match(s, 1, 2) == 0
    s.converge()


def test_reordered_or_duplicated_append_responses_never_lower_the_match_index() -> None:
    s = DirectedSchedule(3)
    s.elect(1)
    for data in (b"a", b"b"):
        s.propose(1, data)
        s.handle(1)
    s.drop(MSG_APP, to=3)
    s.deliver(MSG_APP, to=2)
    s.handle(2)
    first, second = s.drop(MSG_APP_RESP, from_=2)
    for m in (second, first, second, first):
        s.arrive(m)
        assert match(s, 1, 2) == FIRST + 2
    s.converge()


# Parting tails


@BOTH_WAYS
@pytest.mark.parametrize("written", [True, False], ids=["written", "being-written"])
def test_snapshot_discards_a_followers_longer_conflicting_log(written: bool, asynchronous: bool) -> None:
    s = DirectedSchedule(3, **plain(async_storage_writes=asynchronous))
    s.elect(3)
    s.hold(MSG_APP, from_=3)
    s.propose(3, b"lost", b"lost", b"lost", b"lost")
    s.handle(3) if written else s.ready(3)
    s.mailbox.clear()
    s.release()
    s.cut(to=3)
    s.elect(2)
    s.propose(2, b"a")
    s.run_until_idle()
    s.compact(2)
    assert s.terms(2) == []
    s.heal()
    s.pass_time(1, 2)
    assert s.node(3).disk.cache.snapshot().metadata.index == FIRST + 2
    assert s.status(3).last_index == FIRST + 2
    s.converge()
    assert s.data(3) == [b"a", b"converged"]


def test_late_storage_response_does_not_mark_an_entry_stable_that_was_overwritten_and_received_again() -> None:
    """A follower writes entry "a" asynchronously, and its storage's confirmation is delayed. A new leader overwrites
    "a" on the follower's disk with another entry. The first leader is re-elected, commits "a" and sends it again. The
    old confirmation arrives before "a" is written a second time. The disk still holds the other entry, so the follower
    must not apply "a" yet.
    """
    s = DirectedSchedule(5, **plain(async_storage_writes=True))
    s.elect(1)
    s.hold(MSG_APP, from_=1)
    s.propose(1, b"a")
    s.handle(1)
    s.deliver(MSG_APP, to=3)
    s.ready(3)
    s.persist(3, heard=False)
    s.pause(3)
    s.mailbox.clear()
    lead_unheard(s, 2)
    s.deliver(MSG_APP, to=3)
    s.ready(3)
    s.persist(3, heard=False)
    fail(s, 2)
    s.elect(1)
    s.deliver(MSG_APP, to=3)  # what follows "a": refused
    s.ready(3)
    s.persist(3, heard=False)
    s.run_until_idle()
    s.deliver(MSG_APP, to=3)  # "a"
    assert [entry.data for entry in s.ready(3).entries] == [b"a", b""]
    s.hear(3)
    assert s.status(3).commit > FIRST
    assert s.node(3).disk.cache.term(FIRST + 1) == 3
    assert not s.node(3).raw.has_ready()
    s.persist(3)
    s.converge()
    assert s.data(3) == [b"a", b"converged"]


# Windows and limits


def test_replication_resumes_after_report_unreachable_with_a_full_inflight_byte_window() -> None:
    s = DirectedSchedule(3, max_size_per_msg=20, max_inflight_bytes=20)
    s.elect(1)
    s.cut(to=2)
    for _ in range(3):
        s.propose(1, b"x" * 20)
        s.run_until_idle()
    assert s.node(1).raw.status().progress[2].is_paused()
    s.report_unreachable(1, 2)
    s.converge()
    assert s.data(2) == [b"x" * 20] * 3 + [b"converged"]


def test_a_snapshot_that_did_not_arrive_is_sent_again() -> None:
    """A snapshot is lost on its way to a follower, and is reported as failed. The leader must send a snapshot again,
    instead of the entries that come after the lost snapshot.
    """
    s = DirectedSchedule(3)
    s.elect(1)
    s.isolate(3)
    s.propose(1, b"a", b"b")
    s.run_until_idle()
    s.compact(1)
    s.heal()
    s.hold(MSG_SNAP)
    s.pass_time(2)
    s.drop(MSG_SNAP, to=3)
    s.report_snapshot(1, 3, False)
    progress = s.node(1).raw.status().progress[3]
    assert (progress.state, progress.next) == (ProgressState.StateProbe, progress.match + 1)
    s.tick(1)
    s.handle(1)
    s.deliver(MSG_HEARTBEAT, to=3)
    s.handle(3)
    s.deliver(from_=3)
    s.handle(1)
    assert [m.type for m in s.mailbox if m.to == 3] == [MSG_SNAP]
    s.converge()
    assert s.data(3) == [b"a", b"b", b"converged"]


def test_uncommitted_size_resets_for_each_new_leader_and_is_zero_after_commit() -> None:
    s = DirectedSchedule(3, max_uncommitted_entries_size=10)
    ten = b"0123456789"

    def fill(n: int) -> None:
        s.propose(n, ten)
        assert s.status(n).uncommitted_size == 10
        with pytest.raises(ProposalDroppedError) as dropped:
            s.propose(n, b"x")
        assert dropped.value.reason is DropReason.UNCOMMITTED_LIMIT

    s.elect(1)
    s.hold(MSG_APP_RESP, to=1)
    fill(1)
    s.run_until_idle()
    for leader in (2, 1, 3):
        s.mailbox.clear()
        s.release()
        s.hold(MSG_APP_RESP)
        s.elect(leader)
        assert s.status(leader).uncommitted_size == 0
        fill(leader)
        s.run_until_idle()
    s.release()
    s.run_until_idle()
    assert s.data(1) == s.data(2) == s.data(3)
    assert ten in s.data(3)
    assert [s.status(n).uncommitted_size for n in (1, 2, 3)] == [0, 0, 0]
    fill(3)
    s.converge()


def all_but_apply(s: DirectedSchedule, n: int) -> None:
    """Everybody goes on, and `n`, which is paused, as well, but for its application, which is slow."""
    for _ in range(6):
        s.run_until_idle()
        for m in [m for m in s.mailbox if m.to == n]:
            s.remove(m)
            s.arrive(m)
        while s.node(n).raw.has_ready():
            s.ready(n)
        while s.node(n).append_work:
            s.persist(n)


def handed_out(s: DirectedSchedule, n: int) -> list[int]:
    """The last index of each batch that the application of `n` has not answered."""
    return [index for index, _ in s.node(n).raw.export_state().log.handed_out]


def test_snapshot_that_covers_entries_being_applied_frees_their_apply_quota() -> None:
    """`max_committed_size_per_ready` limits the bytes that a node may be applying at once. A follower starts to apply
    an entry that uses up this quota. It then installs a snapshot that covers the entry, which must free the quota. When
    the application finally reports the entry as applied, the quota must not be freed a second time.
    """
    s = DirectedSchedule(3, async_storage_writes=True, max_committed_size_per_ready=40, guard_ready=False)
    s.elect(1)
    s.pause(3)
    s.propose(1, b"a" * 50, b"b")
    all_but_apply(s, 3)
    s.tick(1)
    all_but_apply(s, 3)
    assert handed_out(s, 3) == [FIRST + 1]
    s.report_unreachable(1, 3)
    s.propose(1, b"c")
    s.run_until_idle()
    s.compact(1)
    s.mailbox.clear()
    s.tick(1)
    all_but_apply(s, 3)
    assert s.status(3).applied == FIRST + 3
    s.propose(1, b"d" * 50)
    all_but_apply(s, 3)
    assert handed_out(s, 3) == [FIRST + 4]
    s.resume(3)
    s.converge()
    assert s.data(3) == [b"a" * 50, b"b", b"c", b"d" * 50, b"converged"]
