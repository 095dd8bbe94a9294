"""Seeds of the simulator of own loops, and a wrong subject for each of its invariants."""

from collections import Counter
from dataclasses import replace
from types import SimpleNamespace

import pytest
from simulation import programs
from simulation.__main__ import search
from simulation.checker import Checker
from simulation.options import PROGRAMS, draw
from simulation.run import missing_points, run

from pyraft.io import SqliteStorage, Transport
from raftpb import HardState, Message, MessageType
from rafttest.sim.checker.violation import Violation

pytestmark = pytest.mark.long


def plain(seed, *faults, **options):
    """Return a short run with small snapshots and only these faults."""
    small = {"founders": 3, "seconds": 8.0, "write_seconds": 0.3, "every": 3, "keep": 0, "snapshot_bytes": 0}
    return replace(draw(seed), faults=faults, **small | options)


def first_violation(*faults, **options):
    violations = (run(plain(seed, *faults, **options)).violation for seed in range(1, 30))
    return next((violation for violation in violations if violation is not None), None)


@pytest.mark.parametrize("program", PROGRAMS)
def test_each_program_keeps_the_invariants(program):
    points = ("kills", "power losses", "joint configurations", "snapshots restored", "large writes acknowledged")
    points += ("starts from a snapshot file of several pieces",)
    counts = Counter()
    for seed in range(1, 20):
        result = run(plain(seed, *draw(seed).faults, program=program, seconds=10.0))
        assert result.violation is None, "\n".join(result.trace[-50:])
        counts += result.counts
        if all(counts[point] for point in points):
            return
    pytest.fail(f"the seeds have met too little: {counts}")


@pytest.mark.extended
def test_drawn_seeds_keep_the_invariants_and_meet_every_coverage_point():
    counts = Counter()
    for seed in range(1, 121):
        result = run(draw(seed))
        assert result.violation is None, f"python -m tests.io.simulation --seed {seed}"
        counts += result.counts
    assert missing_points(counts) == []


@pytest.mark.parametrize("program", PROGRAMS)
def test_a_seed_has_one_history(program):
    options = plain(1, "crash", "power", "cut", "change", program=program, seconds=2.0)
    assert run(options).trace == run(options).trace


def test_a_node_names_its_own_members_while_a_received_snapshot_waits():
    for seed in range(1, 30):
        result = run(plain(seed, "change", "stale-leader", program="aio"))
        assert result.violation is None, "\n".join(result.trace[-50:])
        if result.counts["received snapshots with other members that wait"]:
            return
    pytest.fail("no snapshot with other members has arrived within a Ready")


def test_a_search_that_has_met_too_little_fails(capsys):
    assert search(1, 0.0, keeps_going=False) == 1
    assert "never happened" in capsys.readouterr().out


def test_a_storage_that_drops_the_vote_is_found(monkeypatch):
    save = SqliteStorage.save

    def save_without_vote(log, ready):
        state = ready.hard_state and HardState(ready.hard_state.term, 0, ready.hard_state.commit)
        save(log, SimpleNamespace(snapshot=ready.snapshot, entries=ready.entries, hard_state=state))

    monkeypatch.setattr(SqliteStorage, "save", save_without_vote)
    assert first_violation("crash", founders=1).law == "reopening"


def test_a_durable_state_machine_that_skips_the_stored_snapshot_is_found(monkeypatch):
    def recover(program):
        program._reach(*program._disk.load_state())
        if program.state.index == 0:
            return program._config()
        return recover_rightly(program)

    recover_rightly = programs.Durable._recover
    monkeypatch.setattr(programs.Durable, "_recover", recover)
    assert first_violation("power", "blackout", "change", program="durable").law == "equal-states"


def test_a_transport_that_drops_snapshots_is_found(monkeypatch):
    send = Transport.send
    monkeypatch.setattr(Transport, "send", lambda net, messages: send(net, [m for m in messages if not m.snapshot]))
    assert first_violation("change").law == "catch-up"


def test_a_program_that_acknowledges_before_the_commit_is_found(monkeypatch):
    write = programs.Tutorial.write

    def write_and_acknowledge(program, tag, data):
        write(program, tag, data)
        program._world.checker.acknowledged.add(tag)

    monkeypatch.setattr(programs.Tutorial, "write", write_and_acknowledge)
    assert first_violation("stale-leader").law == "acknowledged-writes"


def test_a_forgotten_vote_a_second_vote_and_a_second_leader_are_found():
    checker = Checker(founders=3)
    checker.sent(1, [Message(type=MessageType.MsgVoteResp, to=2, term=5)])
    checker.sent(2, [Message(type=MessageType.MsgHeartbeat, to=1, term=5)])
    checker.restarted(1, HardState(5, 2, 0))
    checker.restarted(1, HardState(6, 0, 0))
    for forgetful in (HardState(5, 0, 0), HardState(4, 2, 0)):
        with pytest.raises(Violation, match="voted for 2 in term 5"):
            checker.restarted(1, forgetful)
    with pytest.raises(Violation, match="voted twice"):
        checker.sent(1, [Message(type=MessageType.MsgVote, to=3, term=5)])
    with pytest.raises(Violation, match="one-leader"):
        checker.sent(3, [Message(type=MessageType.MsgHeartbeat, to=1, term=5)])
