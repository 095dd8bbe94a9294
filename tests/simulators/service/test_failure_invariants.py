"""Each invariant of `python -m tests.simulators.service` about failing commands detects a planted bug."""

from itertools import count, islice

import pytest

from pyraft.host.log.tail import TailStorage
from pyraft.host.replica.machine.state import ReplicaState
from pyraft.host.replica.skipping.rules import Rules
from pyraft.host.replica.skipping.skipper import Skipper
from pyraft.host.snapshots.marks import Marks
from pyraft.service.statemachine.machine import Machine
from rafttest.virtual import disk
from tests.simulators.service.invariants import Checker
from tests.simulators.service.run import ServiceRun, simulate_failing


def an_entry_from_before_the_start_is_marked(patch):
    patch.setattr(Rules, "may_mark", lambda *_: True)


def an_entry_above_the_stored_commit_is_marked(patch):
    begin = Skipper.__init__

    def begin_at_commit(self, replica, *arguments):
        begin(self, replica, *arguments)
        self._rules._last_at_start = replica.storage.initial_state()[0].commit

    patch.setattr(Skipper, "__init__", begin_at_commit)


def a_majority_decides(patch):
    lacking, proposals = Rules.lacking, Rules.proposals
    patch.setattr(Rules, "lacking", lambda self, others: lacking(self, others)[1:])
    patch.setattr(Rules, "proposals", lambda self, _, others: proposals(self, 0, others))


def the_half_of_a_call_stays(patch):
    patch.setattr(Machine, "undo", lambda *_: None)


def marks_are_forgotten(patch):
    patch.setattr(Marks, "of", lambda *_: [])


def a_joiner_is_sent_the_skipped_entry(patch):
    patch.setattr(ReplicaState, "note_skip", lambda *_: None)


def nobody_proposes_to_skip(patch):
    patch.setattr(Rules, "lacking", lambda *_: [0])


BUGS = [
    ("P25", an_entry_from_before_the_start_is_marked, lambda options: options.nodes == 1 and "crash" in options.faults),
    ("P25", an_entry_above_the_stored_commit_is_marked, lambda options: "power" in options.faults),
    ("P26", the_half_of_a_call_stays, lambda _: True),
    ("P26", marks_are_forgotten, lambda options: "crash" in options.faults),
    ("P27", a_majority_decides, lambda options: options.nodes == 3),
    ("P27", a_joiner_is_sent_the_skipped_entry, lambda options: "members" in options.faults),
    ("P28", nobody_proposes_to_skip, lambda _: True),
]


@pytest.mark.long
@pytest.mark.parametrize(
    ("invariant", "plant", "suits"), BUGS, ids=[f"{invariant}-{plant.__name__}" for invariant, plant, _ in BUGS]
)
@pytest.mark.extended
def test_simulator_detects_each_planted_bug_in_handling_failed_commands_and_names_the_invariant(
    invariant, plant, suits, monkeypatch
):
    plant(monkeypatch)
    report = Checker.report  # another invariant may see the bug sooner
    monkeypatch.setattr(
        Checker, "report", lambda self, broken, detail: broken == invariant and report(self, broken, detail)
    )
    runs = islice((one for one in map(ServiceRun, count(1)) if suits(one.options())), 60)
    assert any(
        found is not None and found.invariant == invariant
        for found in (simulate_failing(one).violation for one in runs)
    )


@pytest.mark.slow
def test_simulated_cluster_that_skips_failing_state_machine_commands_violates_no_invariant():
    result = simulate_failing(ServiceRun(2, ("level",)))
    assert (result.violation, "commands skipped" in result.counts) == (None, True)


@pytest.mark.long
def test_failing_commands_replay_their_entries_from_the_disk_with_thresholds(monkeypatch):
    reads = []

    def make_tail(*arguments):
        *first, read, memory = arguments
        return TailStorage(*first, lambda *span: reads.append(span) or read(*span), memory)

    monkeypatch.setattr(disk, "TailStorage", make_tail)
    one = next(one for seed in count(1) if "thresholds" in (one := ServiceRun(seed, ("level",))).options().faults)
    result = simulate_failing(one)
    assert (result.violation, "commands skipped" in result.counts) == (None, True)
    assert reads
