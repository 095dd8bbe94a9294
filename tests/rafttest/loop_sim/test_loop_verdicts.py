"""`sim-loop` passes correct programs, detects each kind of bug, and lists the checks that it has skipped."""

import asyncio
import json
import random
import secrets
import time
from contextlib import suppress
from types import SimpleNamespace

import pytest
from loop_programs import (
    HAND_WRITTEN,
    AsyncWrites,
    HandWritten,
    HandWrittenAio,
    HandWrittenMain,
    Joint,
    OwnIo,
    with_replica,
)

from pyraft import Config, Peer, RawNode
from pyraft.host import Secret
from pyraft.io import SqliteStorage, Transport
from raftpb import ConfChange, ConfChangeType, EntryType, decode_change
from rafttest.loop_sim import Program, clients, run
from rafttest.loop_sim.options import FAULT_SHARES

pytestmark = pytest.mark.long

FAULTS = [name for name in FAULT_SHARES if name != "last-blackout"]
GAPS = {
    HandWritten: [],
    HandWrittenAio: [],
    AsyncWrites: [],
    HandWrittenMain: ["Program.state"],
    OwnIo: [],
    Joint: [],
}


def assert_gaps(result, words):
    assert result, str(result)
    assert len(result.unchecked) == len(words), result.unchecked
    assert all(word in sentence for word, sentence in zip(words, result.unchecked, strict=True)), result.unchecked


@pytest.mark.parametrize("program", GAPS)
def test_correct_program_passes_a_simulation_with_power_losses_and_snapshots(program, tmp_path):
    result = run(1, program=program(), pages=tmp_path)
    assert_gaps(result, GAPS[program])
    assert all(result.counts[point] for point in ("calls answered", "power losses", "starts from a snapshot"))


@pytest.mark.extended
@pytest.mark.parametrize("program", GAPS)
@pytest.mark.parametrize("size", [1, 3, 5])
def test_correct_program_passes_several_seeds_with_one_three_and_five_nodes(program, size, tmp_path, monkeypatch):
    for module in (HAND_WRITTEN, HandWrittenAio.module):
        monkeypatch.setattr(module, "INITIAL_MEMBERS", list(range(1, size + 1)))
    for seed in range(2, 6):
        result = run(seed, program=program(), size=size, pages=tmp_path)
        assert result, str(result)


def first_violation(program):
    results = (run(seed, program=program, seconds=5, pages=None) for seed in range(1, 11))
    return next(result.violation for result in results if not result)


def applying(value):
    def apply_entry(replica, entry):
        HAND_WRITTEN.Replica.apply_entry(replica, entry)
        replica.state["extra"] = value()

    return with_replica(apply_entry=apply_entry)


@pytest.mark.parametrize("value", [lambda: random.random(), lambda: time.time(), lambda: time.monotonic() // 60])  # noqa: PLW0108
def test_simulator_detects_replicated_state_that_depends_on_randomness_or_a_clock(value):
    violation = first_violation(applying(value))
    assert violation.invariant == "equal-states"
    assert "state['extra'] is " in violation.detail


def test_simulator_detects_a_key_lost_in_a_snapshot_restore_and_names_that_snapshots_index():
    def restore(replica, snapshot):
        replica.state = {key: value for key, value in json.loads(snapshot.data or "{}").items() if key != "a"}

    detail = first_violation(with_replica(restore=restore)).detail
    index = detail.removeprefix("At index ").partition(",")[0]
    assert "state['a'] is missing" in detail
    assert f"index {index})" in detail, "later entries could have hidden it"


async def apply_after_advance(replica):
    replica.restore(replica.storage.snapshot())
    replica.index = replica.storage.snapshot().metadata.index
    async for ready in replica.transport.readies():
        await replica.transport.save_and_send(ready)
        changes = [entry for entry in ready.committed_entries if entry.type is not EntryType.EntryNormal]
        for entry in changes:
            replica.apply_entry(entry)
        replica.node.advance()
        if replica.node.config.id % 2:
            await asyncio.sleep(0.001)
        if ready.snapshot is not None:
            replica.restore(ready.snapshot)
            replica.index = ready.snapshot.metadata.index
        for entry in ready.committed_entries:
            if entry not in changes:
                replica.apply_entry(entry)
            replica.index = entry.index
        if replica.storage.needs_snapshot(replica.node):
            replica.save_snapshot()


def test_program_that_applies_entries_after_advance_passes_only_if_it_reports_its_applied_index():
    program = with_replica(run=apply_after_advance, index=0)
    assert "define Program.applied" in first_violation(program).detail
    type(program).applied = lambda _, replica: replica.index
    assert_gaps(run(1, program=program, seconds=5, pages=None), [])


def test_simulator_detects_a_ready_that_is_saved_without_a_sync():
    async def run_without_sync(replica):
        async for ready in replica.transport.readies():
            parts = {name: getattr(ready, name) for name in ("snapshot", "entries", "hard_state")}
            replica.storage.save(SimpleNamespace(**parts, must_sync=False))
            for entry in ready.committed_entries:
                replica.apply_entry(entry)
            replica.node.advance()

    assert first_violation(with_replica(run=run_without_sync)).invariant == "saved-first"


def test_node_that_applies_an_added_voter_as_a_learner_is_detected():
    def apply_entry(replica, entry):
        if entry.type is EntryType.EntryConfChange and replica.node.config.id == 2 and entry.index > 3:
            replica.node.apply_conf_change(
                ConfChange(ConfChangeType.ConfChangeAddLearnerNode, decode_change(entry).node_id)
            )
        else:
            HAND_WRITTEN.Replica.apply_entry(replica, entry)

    violation = first_violation(with_replica(apply_entry=apply_entry))
    assert violation.invariant == "equal-members"
    assert "the learners [" in violation.detail


def test_simulator_detects_a_node_that_restarts_without_its_term_and_vote():
    class Forgetful(HandWritten):
        state = Program.state

        def create_node(self, place, storage):
            return super().create_node(place, storage if place.is_first_start else SqliteStorage(":memory:"))

    violation = run(1, program=Forgetful(), seconds=2, without=FAULTS, pages=None).violation
    assert "has restarted with term 0, no vote" in violation.detail
    assert violation.invariant == "saved-first"


def test_nodes_that_each_bootstrap_their_own_cluster_are_detected():
    class Alone(HandWritten):
        def create_node(self, place, storage):
            node = RawNode(Config(id=place.id, storage=storage))
            node.bootstrap([Peer(place.id)])
            return node

    assert first_violation(Alone()).invariant == "equal-logs"


def test_unanswered_writes_are_a_progress_violation_even_if_reads_succeed():
    def apply_entry(replica, entry):
        if b'"writes": {}' in entry.data or b"writes" not in entry.data:
            HAND_WRITTEN.Replica.apply_entry(replica, entry)

    violation = first_violation(with_replica(apply_entry=apply_entry))
    assert violation.invariant == "progress"
    assert "TimeoutError" in violation.detail


def test_simulator_detects_a_task_that_busy_loops_on_sleep_0():
    async def spin(_):
        while True:
            await asyncio.sleep(0)

    assert "without waiting" in first_violation(with_replica(run=spin)).detail


def test_unhandled_exception_in_a_background_task_is_a_violation_that_names_its_line():
    async def fail():
        raise KeyError("lost")

    async def run_beside(replica):
        replica.task = asyncio.create_task(fail())
        await HAND_WRITTEN.Replica.run(replica)

    line = fail.__code__.co_firstlineno + 1
    assert (
        f"raises KeyError at test_loop_verdicts.py:{line}: 'lost'"
        in first_violation(with_replica(run=run_beside)).detail
    )


def test_simulator_fails_on_an_undeclared_client_exception_and_advises_adding_it_to_program_errors():
    program = HandWritten()
    program.errors = ()
    assert "add the exception to Program.errors" in first_violation(program).detail


def test_simulator_passes_a_program_without_optional_methods_and_lists_each_check_that_it_skipped():
    class Least(Program):
        errors = HandWritten.errors

        def start(self, place):
            return HandWritten().start(place)

        def make_call(self, random, number):
            return f"set a {number}"

        async def call(self, node, call):
            await HAND_WRITTEN.execute(node, call.split())

    words = ["no model", "Program.state", "add_member", "remove_member", "sent a snapshot"]
    assert_gaps(run(1, program=Least(), seconds=0, without=["last-lag"]), words)


def test_simulator_reports_linearizability_as_unchecked_if_the_check_exceeds_its_step_limit(monkeypatch):
    monkeypatch.setattr(clients, "_SEARCH_STEPS", 3)
    result = run(1, program=HandWritten(), seconds=2)
    assert_gaps(result, ["no verdict"])
    assert "unchecked: There is no verdict" in str(result)


def test_simulator_passes_a_program_that_uses_tls_and_reports_that_tls_was_not_checked():
    secret = Secret(secrets.token_hex(32))

    class WithTls(HandWritten):
        def transport(self, node):
            return Transport(node, group="demo", peers=HAND_WRITTEN.ADDRESSES, tls=secret)

    assert_gaps(run(1, program=WithTls(), seconds=2, pages=None), ["TLS"])


def test_an_orderly_stop_calls_the_handler_of_sigterm():
    stops = []

    class Graceful(HandWrittenMain):
        async def start(self, place):
            main = asyncio.ensure_future(super().start(place))
            asyncio.get_running_loop().add_signal_handler(15, lambda: (stops.append(place.id), main.cancel()))
            with suppress(asyncio.CancelledError):
                await main

    results = (run(seed, program=Graceful(), seconds=8, pages=None) for seed in range(1, 11))
    result = next(result for result in results if not result or stops)
    assert result, str(result)
    assert result.counts["orderly stops"] == len(stops)
