"""Whole runs of the core simulator are deterministic, reach their faults, and find planted bugs."""

from __future__ import annotations

import subprocess
import sys
from dataclasses import asdict
from pathlib import Path

import pytest

import rafttest.sim.core as simulator
from pyraft import CampaignRefusal, DropReason, ReadDropReason
from rafttest.__main__ import main
from rafttest.cli import sim
from rafttest.seeds.violation import Violation
from rafttest.sim.core.checker.coverage_points import COVERAGE_POINTS
from rafttest.sim.core.cluster.disk import READ, SYNC, WRITE, SimDisk
from rafttest.sim.core.draw import draw
from rafttest.sim.core.options import HAPPENINGS, faults_of
from rafttest.sim.core.run import SimResult, run
from rafttest.sim.core.shrink import Run, Shrinker
from tests.simulators.invariants.determinism import check_repeats

SEEDS = range(1, 21)

COUNTED_BY_REASON = {
    "campaigns refused": CampaignRefusal,
    "proposals dropped": DropReason,
    "reads aborted": ReadDropReason,
}

PRINT_HASHES = "from rafttest.sim.core.run import run; print([run(seed).trace_hash for seed in (3, 4)])"


@pytest.fixture(scope="module")
def results() -> list[SimResult]:
    return [run(seed) for seed in SEEDS]


SIM = Path(simulator.__file__).parent


def total(results: list[SimResult], name: str) -> int:
    return sum(result.counts.get(name, 0) for result in results)


@pytest.mark.long
def test_sample_seeds_violate_no_invariant(results: list[SimResult]) -> None:
    assert [str(result.violation) for result in results if result.violation is not None] == []


@pytest.mark.long
def test_every_sample_seed_runs_at_least_1000_events(results: list[SimResult]) -> None:
    assert min(result.events for result in results) >= 1000


@pytest.mark.long
@pytest.mark.parametrize(
    "reached",
    [
        "all nodes down",
        "client reads answered",
        "client writes acknowledged",
        "client writes sent again",
        "clogs",
        "crashes",
        "crashes before sending",
        "crashes before the write is durable",
        "crashes that lost writes",
        "crashes while applying",
        "elections",
        "elections behind the commit index of another",
        "histories checked",
        "joint configurations entered",
        "leaders forgotten",
        "membership changes applied",
        "membership changes refused by a leader",
        "messages lost",
        "nodes cut off and returned",
        "old messages repeated",
        "partitions",
        "partitions one way",
        "pauses",
        "proposals acknowledged",
        "proposals forwarded",
        "reads aborted",
        "reads checked",
        "requests recognised as repeated",
        "snapshots installed",
        "tails replaced",
        "transfers",
    ],
)
def test_sample_seeds_exercise_each_common_scenario_such_as_crashes_elections_and_client_retries(
    results: list[SimResult], reached: str
) -> None:
    assert total(results, reached) > 0


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("hash_seed", ["0", "1"])
def test_seed_gives_the_same_trace_hash_in_another_process(results: list[SimResult], hash_seed: str) -> None:
    root = Path(__file__).parents[4]
    ran = subprocess.run(
        [sys.executable, "-c", PRINT_HASHES],
        cwd=root,
        env={"PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(root)},
        capture_output=True,
        text=True,
        check=True,
    )
    assert ran.stdout.strip() == str([results[2].trace_hash, results[3].trace_hash])


@pytest.mark.long
def test_the_same_seed_gives_the_same_events() -> None:
    check_repeats(5, lambda seed: run(seed, keeps_all=True).last_events)


def test_seeds_draw_different_options_and_fault_sets() -> None:
    drawn = [draw(seed) for seed in range(200)]
    assert len({str(asdict(options) | {"seed": 0}) for options in drawn}) == 200
    for name in HAPPENINGS:
        assert any(name in options.intervals for options in drawn)
    for name in HAPPENINGS.keys() - {"propose"}:
        assert any(name not in options.intervals for options in drawn)
    assert {options.is_asynchronous for options in drawn} == {True, False}


@pytest.mark.long
def test_run_with_the_keeps_all_option_retains_every_event_and_has_the_same_trace_hash() -> None:
    whole = run(3, keeps_all=True)
    assert len(whole.last_events) == whole.events
    assert whole.trace_hash == run(3).trace_hash


@pytest.mark.long
def test_simulator_detects_a_disk_that_never_syncs_and_prints_a_reproducing_command(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(SimDisk, "sync", lambda self: None)
    result = run(2)
    assert isinstance(result.violation, Violation)
    assert result.violation.invariant == result.violation.law == "S3"
    monkeypatch.setattr(sim, "_MAX_RUNS", 20)
    assert main(["sim", "--seed", "2"]) == 1
    said = capsys.readouterr().out
    assert "seed 2 violates S3" in said
    assert "again: python -m rafttest sim --seed 2\n" in said
    assert result.trace_hash in said
    shrunk = next(line for line in said.splitlines() if line.endswith(" --trace"))
    assert main(shrunk.rpartition("rafttest ")[2].split()) == 1
    assert "violates S3" in capsys.readouterr().out


def test_unexpected_exception_during_a_run_is_reported_as_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(self: SimDisk) -> None:
        raise OSError("no space")

    monkeypatch.setattr(SimDisk, "sync", fail)
    assert str(run(3).violation) == "S24: OSError escaped: no space"


@pytest.mark.slow
def test_sim_command_prints_seed_count_violation_count_and_event_rate(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["sim", "--seed", "3", "--runs", "2"]) == 0
    last = capsys.readouterr().out.splitlines()[-1]
    assert last.startswith("2 seeds, ")
    assert "; 0 violations; " in last
    assert last.endswith(" events/s")


@pytest.mark.long
def test_parallel_jobs_print_the_same_results_as_one_job(capsys: pytest.CaptureFixture[str]) -> None:
    main(["sim", "--seed", "3", "--runs", "2"])
    alone = capsys.readouterr().out.rpartition(";")[0]
    main(["sim", "--seed", "3", "--runs", "2", "--jobs", "2"])
    assert capsys.readouterr().out.rpartition(";")[0] == alone


@pytest.mark.long
def test_timed_sim_command_exits_1_for_unexercised_scenarios_only_after_a_minimum_number_of_seeds(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    assert main(["sim", "--minutes", "0.001", "--until", "20"]) == 0, "so few seeds owe nothing"
    capsys.readouterr()
    monkeypatch.setattr(sim, "_ENOUGH", 1)
    assert main(["sim", "--minutes", "0.001", "--until", "20"]) == 1
    said = capsys.readouterr().out
    assert int(said.splitlines()[-1].split(" ", 1)[0]) >= 1
    assert "\nnot seen: " in said
    assert "; 0 violations; " in said


@pytest.mark.long
def test_passing_sim_command_prints_a_confidence_bound_on_the_failure_rate_and_all_coverage_counters(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert main(["sim", "--seed", "3", "--runs", "2", "--until", "20"]) == 0
    said = capsys.readouterr().out
    assert "0 of 2 seeds: with 95 % confidence fewer than 78 % of the schedules" in said
    for name, meaning in COVERAGE_POINTS.items():
        assert f"  {name}: {meaning}\n" in said


@pytest.mark.long
def test_combined_trace_hash_depends_on_seeds_and_faults_but_not_on_job_count(
    capsys: pytest.CaptureFixture[str],
) -> None:
    def trace(*arguments: str) -> str:
        main(["sim", "--until", "20", *arguments])
        return next(line for line in capsys.readouterr().out.splitlines() if line.startswith("trace "))

    both = trace("--seed", "3", "--runs", "2")
    assert both == trace("--seed", "3", "--runs", "2", "--jobs", "2")
    assert both != trace("--seed", "3", "--runs", "2", "--without", "propose")
    assert trace("--seed", "3", "--runs", "1") != trace("--seed", "4", "--runs", "1")


@pytest.mark.slow
def test_faults_left_out_of_a_run_do_not_happen_and_are_listed_in_its_arguments() -> None:
    effects = {"partitions", "clogs"}
    whole = Run(11, spares=0, until=100)
    assert effects <= run(11, options=whole.options()).counts.keys()
    one = whole.leave_out(["partition", "partition_one_way", "clog"])
    options = one.options()
    assert not effects & run(11, options=options).counts.keys()
    assert (options.spares, options.ticks) == (0, 100)
    assert not {*one.without} & options.intervals.keys()
    assert one.arguments() == "--seed 11 --without partition,partition_one_way,clog --spares 0 --until 100"


@pytest.mark.long
def test_trace_flag_prints_every_event(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["sim", "--seed", "3", "--until", "20", "--trace"]) == 0
    assert len(capsys.readouterr().out.splitlines()) > run(3, options=Run(3, until=20).options()).events


def test_shrinking_keeps_only_the_faults_nodes_and_ticks_that_a_failure_needs() -> None:
    # A fake simulator that violates S1 only if the run has crashes, a spare node and at least 57 ticks.
    def invariant_of(one: Run) -> str:
        options = one.options()
        return "S1" if "crash" in options.intervals and options.spares and options.ticks >= 57 else "L1"

    seed = next(seed for seed in range(99) if invariant_of(Run(seed)) == "S1" and draw(seed).spares > 1)
    small = Shrinker(invariant_of, 200).shrink(Run(seed), "S1")
    assert faults_of(small.options()) == ["crash"]
    assert (small.spares, small.until) == (1, 57)


def test_shrinking_stops_at_its_run_limit() -> None:
    tried: list[Run] = []

    def invariant_of(one: Run) -> str:
        tried.append(one)
        return "L1"

    assert Shrinker(invariant_of, 7).shrink(Run(3), "S1") == Run(3)
    assert len(tried) == 7


def test_name_of_every_declared_coverage_counter_appears_in_the_simulator_source() -> None:
    sources = "".join(path.read_text() for path in SIM.rglob("*.py") if path.stem != "coverage_points")
    made = {f"{kind}: {reason.name}" for kind, reasons in COUNTED_BY_REASON.items() for reason in reasons}
    disks = {f"nodes whose disk failed at a {access}" for access in (READ, SYNC, WRITE)}
    assert [name for name in COVERAGE_POINTS if f'"{name}"' not in sources and name not in made | disks] == []


@pytest.mark.parametrize("arguments", [["--runs", "0"], ["--jobs", "0"], ["--runs", "many"], ["--without", "gravity"]])
def test_sim_command_refuses_invalid_arguments(arguments: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main(["sim", *arguments])
    assert "error: argument --" in capsys.readouterr().err
