"""`rafttest sim-host --parts`: its laws hold, and each of them fails for a planted bug."""

import subprocess
import sys
from contextlib import nullcontext
from itertools import count, islice

import pytest

from pyraft.blocks import History, Leases
from pyraft.service.machine import Machine
from pyraft.service.parts import locks
from pyraft.service.parts.state import PartsState
from rafttest.parts_sim.laws import LAWS
from rafttest.parts_sim.run import PartsRun, simulate


def holder_relies_on_more_than_its_lease(patch):
    patch.setattr(locks, "RELIED_ON", 4.0)


def newest_waiter_is_served_first(patch):
    dequeue = PartsState._dequeue

    def reversing(self, name, token):
        was_first = self.queues[name][0] == token
        dequeue(self, name, token)
        if was_first:
            self.queues.get(name, []).reverse()

    patch.setattr(PartsState, "_dequeue", reversing)


def first_step_after_a_grant_counts(patch):
    step = Leases.step
    patch.setattr(Leases, "step", lambda self, elapsed: step(self, 0) + step(self, elapsed))


def snapshot_forgets_the_turns(patch):
    load = PartsState.from_snapshot

    def forgetting(data):
        state = load(data)
        state.turns.clear()
        return state

    patch.setattr(PartsState, "from_snapshot", staticmethod(forgetting))


def watch_skips_a_revision(patch):
    since = History.since
    patch.setattr(History, "since", lambda self, revision, most: since(self, revision, most)[-2:])


def new_program_migrates_when_it_loads(patch):
    install = Machine.install

    def migrating(self, data):
        install(self, data)
        self._upgrade(self.versions.newest)

    patch.setattr(Machine, "install", migrating)


def holder_is_not_interrupted(patch):
    patch.setattr(locks, "_interrupted", lambda held, renewal: nullcontext())


def leader_counts_no_time(patch):
    patch.setattr(Leases, "next_step", lambda self: None)


def lock_raises_another_error(patch):
    patch.setattr(locks, "LockTimeoutError", KeyError)


def with_snapshots(options):
    return options.snapshot_entries < 100 and {"crash", "stop"} <= set(options.faults)


BUGS = {
    "P1": (holder_relies_on_more_than_its_lease, lambda options: options.ttl < 1),
    "P2": (newest_waiter_is_served_first, lambda options: options.nodes + options.clients > 3),
    "P3": (first_step_after_a_grant_counts, lambda options: options.ttl > 2 and options.every > 1),
    "P4": (snapshot_forgets_the_turns, lambda options: with_snapshots(options) and options.nodes == 1),
    "P5": (watch_skips_a_revision, lambda options: options.clients),
    "P6": (
        new_program_migrates_when_it_loads,
        lambda options: with_snapshots(options) and "rollback" in options.faults,
    ),
    "P7": (
        holder_is_not_interrupted,
        lambda options: options.ttl < 1 and options.nodes > 1 and "cut" in options.faults,
    ),
    "P8": (leader_counts_no_time, lambda options: options.nodes == 1 and not options.clients),
    "P9": (lock_raises_another_error, lambda options: True),
}
"""By law: a bug, and the seeds in which it shows soonest."""


@pytest.mark.long
@pytest.mark.parametrize("law", LAWS)
def test_a_law_fails_for_a_planted_bug(law, monkeypatch):
    plant, suits = BUGS[law]
    plant(monkeypatch)
    runs = islice((one for one in map(PartsRun, count(1)) if suits(one.options())), 40)
    assert any(found is not None and found.law == law for found in (simulate(one).violation for one in runs))


@pytest.mark.long
def test_the_command_finds_nothing_and_a_seed_is_the_same_run_in_another_process():
    result = simulate(PartsRun(3, until=30))
    assert result.violation is None
    assert result.counts.keys() >= {"locks held", "turns", "keys expired"}
    command = [sys.executable, "-m", "rafttest", "sim-host", "--parts", "--seed", "3", "--until", "30"]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert (f"trace {result.trace_hash}\n" in done.stdout, done.stderr) == (True, "")


def test_an_unknown_fault_is_refused():
    with pytest.raises(ValueError, match="got power"):
        PartsRun(1, ("crash", "power")).options()
