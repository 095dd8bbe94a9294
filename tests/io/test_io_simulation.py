"""Seeded runs of the `pyraft.io` simulator, and a planted fault for each of its invariants."""

from collections import Counter
from dataclasses import replace
from types import SimpleNamespace

import pytest
from simulators.io import programs
from simulators.io.__main__ import search
from simulators.io.checker import Checker
from simulators.io.options import LARGE_BURST, PROGRAMS, TRIALS, draw
from simulators.io.run import missing_points, run
from simulators.io.state import State

from pyraft.io import SqliteStorage, Transport
from pyraft.io.network import Network
from raftpb import HardState, Message, MessageType
from rafttest.record import RecordingNode
from rafttest.seeds.violation import Violation

pytestmark = pytest.mark.long


def plain(seed, *faults, **options):
    """Return a short run with small snapshots and only these faults."""
    small = {"founders": 3, "seconds": 8.0, "write_seconds": 0.3, "every": 3, "keep": 0, "snapshot_bytes": 0}
    quick = {"trial": None, "recorded": (), "burst_bytes": 0, "read_seconds": 0.5}
    return replace(draw(seed), faults=faults, **small | quick | options)


def trial(name, **options):
    """Return a run with default limits and no fault, which is hardly more than its trial."""
    defaults = dict.fromkeys(("every", "message_bytes", "queued_messages", "queued_bytes", "narrow_bytes_per_second"))
    short = {"seconds": 0.1, "burst": 100, "burst_bytes": 1000, "has_small_thresholds": False}
    return plain(1, trial=name, **defaults | short | options)


def first_violation(*faults, **options):
    violations = (run(plain(seed, *faults, **options)).violation for seed in range(1, 30))
    return next((violation for violation in violations if violation is not None), None)


@pytest.mark.parametrize("program", PROGRAMS)
def test_simulated_applications_keep_raft_safety_under_kills_power_loss_and_conf_changes(program):
    points = ("kills", "power losses", "joint configurations", "snapshots restored", "large writes acknowledged")
    points += ("starts from a snapshot file of several pieces", "reads answered")
    counts = Counter()
    for seed in range(1, 20):
        result = run(plain(seed, *draw(seed).faults, "large-entry", program=program, seconds=10.0))
        assert result.violation is None, "\n".join(result.trace[-50:])
        counts += result.counts
        if all(counts[point] for point in points):
            return
    pytest.fail(f"the seeds have met too little: {counts}")


@pytest.mark.extended
def test_simulation_of_120_seeds_violates_no_invariant_and_produces_every_event_that_it_must_cover():
    counts = Counter()
    for seed in range(1, 121):
        result = run(draw(seed))
        assert result.violation is None, f"python -m tests.simulators.io --seed {seed}"
        counts += result.counts
    assert missing_points(counts) == []


@pytest.mark.parametrize("program", PROGRAMS)
def test_same_seed_produces_the_same_trace(program):
    options = plain(1, "crash", "power", "cut", "change", "move", program=program, seconds=2.0)
    assert run(options).trace == run(options).trace


def test_simulator_finds_no_violation_while_a_received_snapshot_with_other_members_waits_to_be_applied():
    for seed in range(1, 30):
        result = run(plain(seed, "change", "stale-leader", program="aio"))
        assert result.violation is None, "\n".join(result.trace[-50:])
        if result.counts["received snapshots with other members that wait"]:
            return
    pytest.fail("no snapshot with other members has arrived within a Ready")


@pytest.mark.parametrize("name", TRIALS)
def test_simulator_reports_no_violation_in_scenarios_without_injected_faults(name):
    result = run(trial(name))
    assert result.violation is None
    assert result.counts[f"trials: {name}"] == 1


@pytest.mark.parametrize("program", PROGRAMS)
def test_recordings_of_simulated_nodes_replay_identically_across_a_restart(program):
    result = run(trial("return", program=program, burst=10, recorded=(1, 2, 3, 4)))
    assert result.violation is None
    assert result.counts["replays across a restart"] == 1


def test_follower_loses_no_proposal_of_a_burst_larger_than_the_default_send_queue():
    result = run(trial("writes at a follower", founders=1, burst=LARGE_BURST, burst_bytes=0))
    assert result.violation is None
    assert result.counts["bursts above the default of queued_messages"] == 1


def test_simulation_run_fails_if_an_event_that_it_must_cover_never_happened(capsys):
    assert search(1, 0.0, keeps_going=False) == 1
    assert "never happened" in capsys.readouterr().out


def test_simulator_detects_a_storage_that_does_not_persist_the_vote(monkeypatch):
    save = SqliteStorage.save

    def save_without_vote(log, ready):
        state = ready.hard_state and HardState(ready.hard_state.term, 0, ready.hard_state.commit)
        save(log, SimpleNamespace(snapshot=ready.snapshot, entries=ready.entries, hard_state=state))

    monkeypatch.setattr(SqliteStorage, "save", save_without_vote)
    assert first_violation("crash", founders=1).invariant == "reopening"


def test_simulator_detects_a_state_machine_that_skips_the_stored_snapshot_on_restart(monkeypatch):
    def recover(program):
        program._reach(*program._disk.load_state())
        if program.state.index == 0:
            return program._config()
        return recover_rightly(program)

    recover_rightly = programs.Durable._recover
    monkeypatch.setattr(programs.Durable, "_recover", recover)
    assert first_violation("power", "blackout", "change", program="durable").invariant == "equal-states"


def test_simulator_detects_a_transport_that_drops_snapshots(monkeypatch):
    send = Transport.send
    monkeypatch.setattr(Transport, "send", lambda net, messages: send(net, [m for m in messages if not m.snapshot]))
    assert first_violation("change").invariant == "catch-up"


def test_simulator_detects_writes_acknowledged_before_they_commit(monkeypatch):
    write = programs.Plain.write

    def write_and_acknowledge(program, tag, data):
        write(program, tag, data)
        program._world.checker.acknowledged.add(tag)

    monkeypatch.setattr(programs.Plain, "write", write_and_acknowledge)
    assert first_violation("stale-leader").invariant == "acknowledged-writes"


def test_checker_detects_a_forgotten_vote_a_double_vote_and_two_leaders_in_a_term():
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


def test_simulator_detects_non_linearizable_reads_from_local_state(monkeypatch):
    def read_at_once(program, tag):
        program.reads.answer([SimpleNamespace(context=program.reads.begin(tag))], program.state)

    monkeypatch.setattr(programs.Plain, "read", read_at_once)
    assert first_violation("stale-leader").invariant == "linearizable-reads"


def test_checker_detects_a_read_that_is_staler_than_a_write_or_read_that_ended_before_it_began():
    checker = Checker(founders=3)
    checker.began_read(1)
    checker.acknowledged_write(2, index=5)
    checker.began_read(3)
    checker.began_read(4)
    checker.answered_read(1, 1, State(index=4))
    with pytest.raises(Violation, match="had seen 5"):
        checker.answered_read(1, 3, State(index=4))
    checker.answered_read(1, 4, State(index=7))
    checker.began_read(5)
    with pytest.raises(Violation, match="had seen 7"):
        checker.answered_read(2, 5, State(index=6))


def change_messages(monkeypatch, change):
    send = Transport.send
    monkeypatch.setattr(Transport, "send", lambda net, messages: send(net, change(messages)))


def test_simulator_detects_a_transport_that_drops_forwarded_reads(monkeypatch):
    change_messages(monkeypatch, lambda messages: [m for m in messages if m.type is not MessageType.MsgReadIndex])
    assert "answered no new read" in run(trial(None, write_seconds=1.0)).violation.detail


@pytest.mark.parametrize("name", ["writes at a follower", "reads at a follower"])
def test_simulator_detects_a_transport_that_truncates_large_message_batches(monkeypatch, name):
    change_messages(monkeypatch, lambda messages: messages[:99])
    assert run(trial(name)).violation.invariant == "bursts"


def test_simulator_detects_a_transport_that_ignores_a_peers_new_address(monkeypatch):
    monkeypatch.setattr(programs.Plain, "add_peer", lambda *_: None)
    assert run(trial("move", founders=1)).violation.invariant == "reaching"


def test_simulator_detects_excess_traffic_from_a_leader_without_retry_backoff(monkeypatch):
    config = programs.Plain._config
    monkeypatch.setattr(programs.Plain, "_config", lambda one, **more: config(one, back_off_retries=False, **more))
    assert "bytes were handed to the transports" in run(trial("return")).violation.detail


def test_simulator_detects_a_network_that_sends_each_append_twice(monkeypatch):
    send = Network.send

    def send_twice(network, m):
        send(network, m)
        if m.type is MessageType.MsgApp:
            send(network, m)

    monkeypatch.setattr(Network, "send", send_twice)
    # The burst is small, because a send queue drops the copy of a long append.
    assert "bytes were on the wire" in run(trial("writes at the leader", burst=10, burst_bytes=4000)).violation.detail


def test_simulator_detects_excess_disk_use_by_a_storage_that_duplicates_entries(monkeypatch):
    save = SqliteStorage.save

    def save_with_copies(log, ready):
        save(log, ready)
        with log._path.with_name("copies").open("ab") as file:
            file.writelines(2 * entry.data for entry in ready.entries)

    monkeypatch.setattr(SqliteStorage, "save", save_with_copies)
    assert run(trial("writes at the leader")).violation.invariant == "stored-bytes"


def test_simulator_reports_a_replay_violation_for_an_unrecorded_proposal(monkeypatch):
    monkeypatch.setattr(RecordingNode, "propose", lambda node, data: node.raw.propose(data))
    assert run(trial(None, recorded=(1,))).violation.invariant == "replay"
