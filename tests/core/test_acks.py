"""How a leader handles its followers' responses, and moves each Progress between probe, replicate and snapshot."""

from __future__ import annotations

import pytest
from harness import (
    Host,
    acked,
    beat_back,
    change,
    follow,
    host,
    leader,
    of_type,
    only,
    rejected,
    storage_of,
)
from hypothesis import given
from hypothesis import strategies as st

from pyraft import ReadState, SnapshotStatus, TraceEvent
from pyraft.core.log import RaftLog
from pyraft.core.rules import acks
from raftpb.enums import MSG_APP, MSG_HEARTBEAT, MSG_SNAP
from raftpb.message import ConfState, Message

FINISHED, FAILED = SnapshotStatus.SnapshotFinish, SnapshotStatus.SnapshotFailure


def replicating(last: int = 5) -> Host:
    """A leader of term 2 with entries 1..last, of which 2 and 3 have all."""
    node = leader((1,) * (last - 1))
    follow(node, 2, 3)
    assert str(node.progress(2)) == f"StateReplicate match={last} next={last + 1}"
    return node


def compacted(sends: bool = True) -> Host:
    """A leader of term 2 with entries 9 and 10 after a snapshot at 8, which follower 2 needs, and is being sent."""
    node = leader((1,), snapshot=(1, 8))
    node.step(acked(10, 2, from_=3))
    if sends:
        sent = node.step(rejected(9, 2, (0, 2)))
        assert [(m.type, m.to, m.snapshot.metadata.index) for m in sent if m.snapshot] == [(MSG_SNAP, 2, 8)]
        assert str(node.progress(2)) == "StateSnapshot match=0 next=9 paused pendingSnap=8"
    return node


def sent_to(messages: list[Message], to: int = 2) -> list[tuple[int, int]]:
    """(previous index, number of entries) of each MsgApp to `to`."""
    return [(m.index, len(m.entries)) for m in messages if m.type is MSG_APP and m.to == to]


# Acceptance


@pytest.mark.parametrize(
    ("index", "progress"),
    [
        pytest.param(5, "StateReplicate match=5 next=7 inflight=1", id="everything but the no-op, which follows"),
        pytest.param(6, "StateReplicate match=6 next=7", id="everything"),
        pytest.param(3, "StateReplicate match=3 next=7 inflight=1", id="some of it"),
    ],
)
def test_an_ack_moves_a_follower_from_probe_to_replicate(index: int, progress: str) -> None:
    node = leader((1,) * 5)
    assert str(node.progress(2)) == "StateProbe match=0 next=6 paused inactive"
    sent = node.step(acked(index, 2))
    if index < 6:
        assert sent_to(sent) == [(index, 6 - index)]
    assert str(node.progress(2)) == progress


def test_an_ack_of_index_0_moves_a_follower_from_probe_to_replicate() -> None:
    node = leader()
    sent = node.step(acked(0, 1))
    assert sent_to(sent) == [(0, 1)]
    assert str(node.progress(2)) == "StateReplicate match=0 next=2 inflight=1"


@pytest.mark.parametrize("index", [0, 4, 5])
def test_a_stale_ack_only_marks_the_follower_active(index: int) -> None:
    node = replicating()
    node.tick(10)
    before = node.raw.export_state()
    assert not node.progress(2).recent_active
    assert node.step(acked(index, 2)) == []
    after = node.raw.export_state()
    assert node.progress(2).recent_active
    assert after.log.committed == before.log.committed
    assert node.progress(2).match == 5


def test_an_ack_frees_inflights_up_to_its_index() -> None:
    node = replicating()
    for _ in range(4):
        node.raw.propose(b"x")
        node.settle()
    assert node.progress(2).inflights.entries() == [(6, 1), (7, 1), (8, 1), (9, 1)]
    node.step(acked(7, 2))
    assert node.progress(2).inflights.entries() == [(8, 1), (9, 1)]
    assert (node.progress(2).match, node.progress(2).next) == (7, 10)


def test_an_ack_of_the_last_index_in_probe_advances_match_and_next() -> None:
    node = leader((1,) * 5)
    node.step(acked(6, 2))
    assert (node.progress(2).match, node.progress(2).next) == (6, 7)


# Refusal


def test_a_rejected_probe_is_retried_at_the_reject_hint() -> None:
    node = leader((1,) * 5)
    assert sent_to(node.step(rejected(5, 2, (1, 2)))) == [(2, 4)]
    assert str(node.progress(2)) == "StateProbe match=0 next=3 paused"


@pytest.mark.parametrize("index", [4, 6, 0])
def test_a_rejection_of_a_stale_probe_is_ignored(index: int) -> None:
    node = leader((1,) * 5)
    assert node.step(rejected(index, 2)) == []
    assert str(node.progress(2)) == "StateProbe match=0 next=6 paused"


def test_a_rejection_above_match_restarts_probing_at_match() -> None:
    node = replicating()
    for _ in range(3):
        node.raw.propose(b"x")
    node.settle()
    sent = node.step(rejected(7, 2, (2, 6)))
    assert sent_to(sent) == [(5, 3)]
    assert str(node.progress(2)) == "StateProbe match=5 next=6 paused"


@pytest.mark.parametrize("index", [3, 5])
def test_a_rejection_at_or_below_match_is_ignored(index: int) -> None:
    node = replicating()
    assert node.step(rejected(index, 2)) == []
    assert str(node.progress(2)) == "StateReplicate match=5 next=6"


@pytest.mark.parametrize("index", [0, 4, 5])
def test_a_rejection_of_an_acked_index_defers_resending_to_the_next_heartbeat(index: int) -> None:
    """A follower acknowledges index 5. It later rejects an append at or below that index, as it would after its disk
    was wiped. An immediate resend would be rejected too, so the leader must wait for a heartbeat response before it
    resends.
    """
    node = replicating()
    node.raw.report_unreachable(2)
    node.raw.propose(b"x")
    assert sent_to(node.settle()) == [(5, 1)]
    assert node.step(rejected(index, 2)) == []
    assert str(node.progress(2)) == "StateProbe match=5 next=6 paused"
    assert sent_to(node.step(beat_back(2))) == [(5, 1)]


def test_a_rejection_during_a_snapshot_lowers_next_index_only_if_it_rejects_the_snapshot_index() -> None:
    node = compacted()
    # While a snapshot is pending, a rejection of any index but the snapshot's is stale.
    assert node.step(rejected(9, 2, (0, 1))) == []
    assert str(node.progress(2)) == "StateSnapshot match=0 next=9 paused pendingSnap=8"
    assert node.step(rejected(8, 2, (0, 1))) == []
    assert str(node.progress(2)) == "StateSnapshot match=0 next=2 paused pendingSnap=8"


@pytest.mark.parametrize(
    ("ours", "hint", "expected"),
    [
        pytest.param([1, 3, 3, 3, 5, 5, 5, 5, 5], (2, 6), 1, id="as in the picture"),
        pytest.param([1, 3, 3, 3, 5, 5, 5, 5, 5], (3, 6), 4, id="term is here"),
        pytest.param([1, 3, 3, 3, 5, 5, 5, 5, 5], (5, 6), 6, id="term of the hint is here, at the hint"),
        pytest.param([1, 3, 3, 3, 5, 5, 5, 5, 5], (4, 9), 4, id="term between two"),
        pytest.param([1, 3, 3, 3, 5, 5, 5, 5, 5], (0, 6), 6, id="no term"),
        pytest.param([2, 2, 2], (1, 3), 0, id="nothing that old"),
        pytest.param([2, 2, 2], (2, 7), 7, id="beyond the end"),
    ],
)
def test_next_probe_index_skips_entries_with_terms_above_the_hint_term(
    ours: list[int], hint: tuple[int, int], expected: int
) -> None:
    log = RaftLog(storage_of(ConfState((1,)), ours), 1)
    assert acks.next_probe_index(log, hint[1], hint[0]) == expected


@given(
    ours=st.lists(st.integers(1, 6), max_size=12).map(sorted),
    hint_index=st.integers(0, 12),
    hint_term=st.integers(0, 7),
)
def test_next_probe_index_never_skips_an_entry_that_may_match(ours: list[int], hint_index: int, hint_term: int) -> None:
    """A follower rejects an append with a hint (index, term): its entries up to that index have at most that term. The
    leader uses the hint to search backwards for the last entry that both logs share. It must not skip any entry of its
    own whose index and term are within the hint, because that entry may be the shared one.
    """
    log = RaftLog(storage_of(ConfState((1,)), ours), 1)
    probe = acks.next_probe_index(log, hint_index, hint_term)
    assert probe <= hint_index
    if hint_term != 0:
        may_agree = [i for i in range(1, min(hint_index, len(ours)) + 1) if ours[i - 1] <= hint_term]
        assert probe >= max(may_agree, default=0)


def test_the_leader_probes_at_the_hinted_index_when_a_reject_hint_has_no_term() -> None:
    node = leader((1, 1, 1, 2))
    assert sent_to(node.step(rejected(4, 3, (0, 1)))) == [(1, 4)]


# Heartbeat answers


@pytest.mark.parametrize("state", ["probe", "replicate"])
def test_a_heartbeat_response_triggers_one_append_to_a_paused_lagging_follower(state: str) -> None:
    node = leader((1,) * 5, max_inflight_msgs=1)
    if state == "replicate":
        follow(node, 2, 3)
        node.raw.propose(b"x")
        node.settle()
        node.step(acked(7, 2, from_=3))
    assert node.progress(2).is_paused()
    assert sent_to(node.step(beat_back(2))) == [(5, 1) if state == "probe" else (7, 0)]
    assert node.progress(2).is_paused()


def test_a_heartbeat_response_leaves_a_follower_in_snapshot_state() -> None:
    node = compacted()
    assert node.step(beat_back(2)) == []
    assert str(node.progress(2)) == "StateSnapshot match=0 next=9 paused pendingSnap=8"


# What the transport tells


def test_report_unreachable_moves_a_follower_from_replicate_to_probe() -> None:
    node = replicating()
    node.raw.propose(b"x")
    node.settle()
    node.raw.report_unreachable(2)
    assert not node.raw.has_ready()
    assert str(node.progress(2)) == "StateProbe match=5 next=6"
    node.raw.report_unreachable(2)
    assert str(node.progress(2)) == "StateProbe match=5 next=6"
    assert sent_to(node.step(beat_back(2))) == [(5, 1)]


def test_report_unreachable_keeps_a_pending_snapshot() -> None:
    node = compacted()
    node.raw.report_unreachable(2)
    assert str(node.progress(2)) == "StateSnapshot match=0 next=9 paused pendingSnap=8"


@pytest.mark.parametrize(
    ("status", "next_index"),
    [pytest.param(FINISHED, 9, id="sent"), pytest.param(FAILED, 1, id="failed")],
)
def test_report_snapshot_moves_the_follower_to_probe_with_appends_paused(
    status: SnapshotStatus, next_index: int
) -> None:
    node = compacted()
    node.raw.report_snapshot(2, status)
    assert str(node.progress(2)) == f"StateProbe match=0 next={next_index} paused"
    node.raw.propose(b"x")
    assert sent_to(node.settle()) == []


def test_replication_resumes_after_a_finished_snapshot_is_acked() -> None:
    node = compacted()
    node.raw.report_snapshot(2, FINISHED)
    assert sent_to(node.step(acked(8, 2))) == [(8, 2)]
    assert str(node.progress(2)) == "StateReplicate match=8 next=11 inflight=1"


def test_a_snapshot_that_failed_is_sent_again_after_the_next_heartbeat() -> None:
    node = compacted()
    node.raw.report_snapshot(2, FAILED)
    assert only(of_type(node.step(beat_back(2)), MSG_SNAP)).to == 2


@pytest.mark.parametrize("status", [FINISHED, FAILED])
def test_report_snapshot_is_ignored_without_a_pending_snapshot(status: SnapshotStatus) -> None:
    node = replicating()
    before = node.raw.export_state()
    node.raw.report_snapshot(2, status)
    assert node.raw.export_state() == before


@pytest.mark.parametrize("id", [0, -1, 9, 2**63])
def test_unreachable_and_snapshot_reports_for_unknown_ids_are_ignored(id: int) -> None:
    node = replicating()
    before = node.raw.export_state()
    node.raw.report_unreachable(id)
    node.raw.report_snapshot(id, FAILED)
    assert node.raw.export_state() == before


def test_a_follower_ignores_unreachable_and_snapshot_reports() -> None:
    node = host((1,))
    before = node.raw.export_state()
    node.raw.report_unreachable(2)
    node.raw.report_snapshot(2, FAILED)
    assert node.raw.export_state() == before


# Snapshots that arrive


@pytest.mark.parametrize(
    ("index", "progress"),
    [
        pytest.param(8, "StateReplicate match=8 next=11 inflight=1", id="the one that was sent"),
        pytest.param(9, "StateReplicate match=9 next=11 inflight=1", id="a later one, from elsewhere"),
        pytest.param(10, "StateReplicate match=10 next=11", id="everything"),
    ],
)
def test_an_ack_at_or_above_the_pending_snapshot_resumes_replication(index: int, progress: str) -> None:
    node = compacted()
    node.step(acked(index, 2))
    assert str(node.progress(2)) == progress


def test_an_ack_below_the_compacted_index_keeps_the_snapshot_pending() -> None:
    node = compacted()
    node.step(acked(6, 2))
    assert str(node.progress(2)) == "StateSnapshot match=6 next=9 paused pendingSnap=8"
    node.step(acked(7, 2))
    assert str(node.progress(2)) == "StateSnapshot match=7 next=9 paused pendingSnap=8"


def test_an_ack_below_the_pending_snapshot_but_in_the_log_resumes_replication() -> None:
    """A leader whose log starts at index 5 sends a lagging follower a snapshot at index 8. The follower then
    acknowledges index 6, as if it had installed an older snapshot. The leader still has all entries after index 6, so
    it must send them without waiting for its own snapshot to arrive.
    """
    node = leader((1,) * 9)
    node.storage.create_snapshot(8, ConfState((1, 2, 3)), b"state")
    node.storage.compact(4)
    node.step(rejected(9, 2, (0, 2)))
    assert str(node.progress(2)) == "StateSnapshot match=0 next=9 paused pendingSnap=8"
    assert sent_to(node.step(acked(6, 2))) == [(6, 4)]
    assert str(node.progress(2)) == "StateReplicate match=6 next=11 inflight=1"


def test_an_ack_of_index_0_keeps_the_snapshot_pending() -> None:
    node = compacted()
    assert node.step(acked(0, 2)) == []
    assert str(node.progress(2)) == "StateSnapshot match=0 next=9 paused pendingSnap=8"


def test_a_follower_with_a_pending_snapshot_is_sent_only_heartbeats() -> None:
    node = compacted()
    for _ in range(3):
        node.raw.propose(b"x")
    sent = node.tick(3)
    assert {m.type for m in sent if m.to == 2} == {MSG_HEARTBEAT}


def test_a_removed_leader_commits_with_the_smaller_quorum_on_the_next_ack() -> None:
    """A leader applies a conf change that removes it, and keeps leading. The only remaining voter has already
    acknowledged entry 3, but the leader does not recompute its commit index at that point. A learner then acknowledges
    an older entry. That ack must make the leader recompute the index and commit entry 3.
    """
    node = leader(conf_state=ConfState((2,), (), (1, 2, 3, 4, 5), (4,)), step_down_on_removal=False)
    follow(node, 2, 3)
    node.raw.propose_conf_change(change())
    node.raw.propose(b"x")
    node.settle()
    node.step(acked(3, 1, from_=2), acked(2, 1, from_=3))
    assert (node.commit, node.raw.basic_status().is_member) == (2, False)
    node.step(acked(1, 1, from_=4))
    assert node.commit == 3


def test_read_requested_before_a_new_leaders_first_commit_gets_the_index_of_its_no_op_entry() -> None:
    node = host(voters=(1,), pre_vote=False)
    node.raw.campaign()
    node.take()
    node.raw.read_index(b"r")
    node.raw.propose(b"x")
    node.settle()
    assert (node.read_states, node.commit) == ([ReadState(1, b"r")], 2)


# Late and partial answers


def test_ack_below_the_match_index_does_not_end_probing() -> None:
    node = replicating()
    node.raw.report_unreachable(2)
    assert node.step(acked(4, 2)) == []
    assert str(node.progress(2)) == "StateProbe match=5 next=6"


def test_ack_one_short_of_the_compaction_point_keeps_the_snapshot_pending() -> None:
    node = compacted()
    assert node.step(acked(7, 2)) == []
    assert str(node.progress(2)) == "StateSnapshot match=7 next=9 paused pendingSnap=8"


def test_stale_rejection_in_replicate_state_is_no_anomaly() -> None:
    node = replicating()
    assert node.step(rejected(4, 2, (1, 3))) == []
    assert node.raw.status().anomalies.retracted_acks == 0


def test_ack_that_leaves_the_window_full_triggers_no_empty_append() -> None:
    node = leader((1, 1, 1), max_inflight_msgs=1)
    assert sent_to(node.step(acked(1, 2))) == [(1, 3)]
    node.raw.propose(b"waits")
    assert node.step(acked(2, 2)) == []


# The leader's own writes


def test_leader_whose_disk_is_last_announces_the_commit_of_each_proposal() -> None:
    node = leader(voters=(1, 2), lazy_appends=False)
    follow(node, 2)
    for data in (b"a", b"b", b"c"):
        node.raw.propose(data)
    node.begin()
    node.raw.step(acked(4, 1))
    node.finish()
    assert [(m.type, m.commit) for m in node.settle()] == [(MSG_APP, 2), (MSG_APP, 3), (MSG_APP, 4)]


def test_trace_has_a_commit_for_each_of_the_proposals_written_together() -> None:
    events: list[TraceEvent] = []

    class Trace:
        def trace_event(self, event: TraceEvent) -> None:
            events.append(event)

    node = leader(voters=(1,), trace_logger=Trace())
    events.clear()
    for data in (b"a", b"b", b"c"):
        node.raw.propose(data)
    node.settle()
    assert [event.commit for event in events if event.name == "Commit"] == [2, 3, 4]
