"""`DirectedSchedule` runs scripts faithfully, and each known failure of Raft implementations has a scenario.

A scenario is a trace in `tests/traces/interaction`, on which etcd raft agrees. If it needs disks, duplicated messages
or options, it is a test in one of the files `test_directed_*`. `STORIES` lists the scenarios.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from raftpb.enums import MSG_APP, MSG_VOTE
from rafttest.seeds.violation import Violation
from rafttest.sim.directed.mailbox import ScheduleError
from rafttest.sim.directed.schedule import DirectedSchedule

TESTS = Path(__file__).parent
TRACES = TESTS.parents[2] / "traces" / "interaction"

STORIES = {
    "wiped_follower_commit_ahead": (
        "test_directed_disks.py::test_wiped_follower_reports_log_loss_and_does_not_commit_beyond_its_log"
    ),
    "restored_backup_follower": (
        "test_directed_disks.py::test_follower_restored_from_a_backup_reports_log_loss_and_commits_no_stale_entry"
    ),
    "cross_delivered_heartbeat": (
        "test_directed_disks.py::test_misdelivered_heartbeat_does_not_advance_the_commit_index_of_a_lagging_follower"
    ),
    "full_restart_term_vote": (
        "test_directed_disks.py::test_node_votes_again_in_a_term_after_a_restart_only_if_its_first_vote_was_not_saved"
    ),
    "crash_between_term_and_vote": ("test_directed_disks.py::test_crash_keeps_both_term_and_vote_or_neither"),
    "read_before_term_commit": "read_before_term_commit.txt",
    "read_single_voter_after_restart": (
        "test_directed_disks.py::test_restarted_single_voter_answers_a_read_only_after_committing_in_its_term"
    ),
    "read_retry_same_ctx": "read_retry_same_context.txt",
    "read_pause_leader_change": "read_leader_change.txt",
    "two_confchanges_unapplied_campaign": "two_confchanges_campaign.txt",
    "timeoutnow_with_unapplied_confchange": "timeout_now_with_unapplied_confchange.txt",
    "confchange_pending_rejected": "confchange_pending_refused.txt",
    "autoleave_after_leader_change": "autoleave_after_leader_change.txt",
    "autoleave_twice": "autoleave_twice.txt",
    "joint_recovered_uncommitted": "joint_change_survives_leader.txt",
    "learner_promoted_must_vote": "learner_promoted_must_vote.txt",
    "leader_demotes_itself_single": "leader_demotes_itself.txt",
    "transfer_target_demoted": "transfer_target_demoted.txt",
    "transfer_aborted_then_lease_read": "transfer_aborted_lease_read.txt",
    "snapshot_conflicting_tail": "snapshot_conflicting_tail.txt",
    "snapshot_two_in_a_row": "snapshot_two_in_a_row.txt",
    "snapshot_not_in_confstate": "snapshot_not_in_confstate.txt",
    "snapshot_report_never_called": "snapshot_report_never_called.txt",
    "probe_recovers_by_heartbeat": "probe_recovers_by_heartbeat.txt",
    "uncommitted_size_across_terms": (
        "test_directed_replication.py::test_uncommitted_size_resets_for_each_new_leader_and_is_zero_after_commit"
    ),
    "divergent_tail_rounds": "divergent_tail_rounds.txt",
    "single_node_crash_before_persist": (
        "test_directed_disks.py::test_single_node_commits_an_entry_only_after_persisting_it"
    ),
    "append_aba": "append_aba.txt",
    "removed_node_campaigns": "removed_node_campaigns.txt",
    "prevote_checkquorum_mixed": "prevote_checkquorum_mixed.txt",
    "asymmetric_partition_3": "asymmetric_partition.txt",
    "identical_timers": "identical_timers.txt",
    "last_ack_lost_heartbeat_only": "last_ack_lost_heartbeat_only.txt",
    "duplicate_vote_resp": "duplicate_vote_resp.txt",
    "older_term_commit_fig8": "older_term_commit_fig8.txt",
    "commit_never_regresses": "commit_never_regresses.txt",
}
"""The trace or the test of each scenario."""


def scripts() -> dict[str, set[str]]:
    """The tests of each file."""
    files = TESTS.glob("test_directed_*.py")
    return {file.name: {*re.findall(r"^def (test_\w+)", file.read_text(), re.MULTILINE)} for file in files}


def test_list_of_known_raft_failures_has_36_scenarios() -> None:
    assert len(STORIES) == 36


@pytest.mark.parametrize("name", STORIES)
def test_every_known_raft_failure_has_a_trace_or_a_test(name: str) -> None:
    place = STORIES[name]
    if place.endswith(".txt"):
        assert (TRACES / place).is_file()
    else:
        file, test = place.split("::")
        assert test in scripts()[file]


# The means: a script is what it says, the same every time, and cannot pass by telling nothing.


def steps() -> DirectedSchedule:
    s = DirectedSchedule(3)
    s.elect(1)
    s.propose(1, b"x")
    s.isolate(1)
    s.pass_time(40)
    s.converge()
    return s


def test_schedule_gives_the_same_trace_hash_on_every_run() -> None:
    assert steps().trace_hash() == steps().trace_hash()


@pytest.mark.long
def test_schedule_gives_the_same_trace_hash_in_another_process() -> None:
    program = "import test_directed_schedules as it; print(it.steps().trace_hash())"
    environment = {**os.environ, "PYTHONHASHSEED": "1"}
    told = subprocess.run(
        [sys.executable, "-c", program], cwd=TESTS, env=environment, capture_output=True, text=True, check=True
    )
    assert told.stdout.strip() == steps().trace_hash()


def test_impossible_scripted_step_such_as_ticking_a_crashed_node_raises_schedule_error() -> None:
    s = DirectedSchedule(3)
    for nothing in (
        lambda: s.deliver(MSG_VOTE),
        lambda: s.drop(to=1),
        s.duplicate,
        lambda: s.ready(1),
        lambda: s.restart(1),
        lambda: s.wipe(1),
        lambda: s.compact(1),
    ):
        with pytest.raises(ScheduleError):
            nothing()
    s.crash(2)
    with pytest.raises(ScheduleError):
        s.tick(2)
    s.crash(3)
    with pytest.raises(ScheduleError, match="does not lead"):
        s.elect(1)


@pytest.mark.parametrize(("keep", "entries"), [(0, 0), (1, 0), (2, 1), (3, 2), (9, 2)])
def test_crash_keeps_the_requested_number_of_unsynced_records(keep: int, entries: int) -> None:
    s = DirectedSchedule(1)
    s.elect(1)
    before = s.status(1).last_index
    s.propose(1, b"a", b"b")
    s.ready(1)
    # The first unsynced record is an earlier commit index, so keeping one record keeps no new entry.
    s.crash(1, keep=keep)
    s.restart(1)
    assert s.status(1).last_index == before + entries


def test_scripted_hold_delays_messages_while_a_scripted_link_cut_drops_them() -> None:
    s = DirectedSchedule(3)
    s.elect(1)
    s.hold(MSG_APP, to=2)
    s.cut(MSG_APP, to=3)
    s.propose(1, b"x")
    s.run_until_idle()
    assert [(m.type, m.to) for m in s.mailbox] == [(MSG_APP, 2)]
    assert s.data(1) == []
    s.deliver(to=2)
    s.run_until_idle()
    assert s.data(1) == [b"x"]
    assert s.data(3) == []


def propose_unseen(s: DirectedSchedule) -> None:
    """An entry of which the checker does not know who wanted it."""
    s.checker.offered(1, b"unseen")
    s.node(1).raw.propose(b"unseen")


def test_violation_carries_the_last_steps_in_an_exception_note() -> None:
    s = DirectedSchedule(3)
    s.elect(1)
    propose_unseen(s)
    with pytest.raises(Violation, match="S21: ") as broken:
        s.run_until_idle()
    assert "deliver MsgAppResp 2->1" in broken.value.__notes__[0]


def test_schedule_records_instead_of_raising_violations_of_invariants_in_its_forgives_argument() -> None:
    s = DirectedSchedule(3, forgives=["S21"])
    s.elect(1)
    propose_unseen(s)
    s.run_until_idle()
    assert s.forgiven == ["S21"] * 3
