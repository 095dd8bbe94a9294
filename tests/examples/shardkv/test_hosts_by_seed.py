"""Seeded fault simulations of shardkv on real hosts. `run_seeds.py` runs more seeds."""

from __future__ import annotations

from itertools import islice

import pytest
from fault_effects import watch_effects
from hosts_by_seed import FAULTS, Run
from run_seeds import POINTS, SeededShards, main, simulate

from rafttest.virtual.fault_loop import COMMON_FAULTS


@pytest.mark.long
def test_no_write_is_lost_when_processes_crash_during_slot_moves() -> None:
    outcomes = [simulate(SeededShards(seed)) for seed in (1, 2, 4, 6)]
    assert [outcome.violation for outcome in outcomes] == [None] * 4
    # Check that the runs did enough. What one seed does changes with the host's code, so sum over all seeds.
    for name, least in (("additions", 80), ("move", 4), ("crashes", 4)):
        assert sum(outcome.counts.get(name, 0) for outcome in outcomes) >= least, name


@pytest.mark.long
def test_same_seed_produces_the_same_history() -> None:
    one = SeededShards(7, until=4)
    assert simulate(one) == simulate(one)


@pytest.mark.long
def test_simulation_runner_prints_crash_counts_for_each_step_of_a_slot_move(capsys: pytest.CaptureFixture[str]) -> None:
    outcomes = (simulate(SeededShards(seed, ("cut",), until=3)) for seed in range(3, 23))
    crashed = next((outcome for outcome in outcomes if outcome.counts.keys() & POINTS.keys()), None)
    assert crashed is not None, "no seed counted a crash at a step of a move"
    assert main(["--seed", str(crashed.options.seed), "--until", "3", "--without", "cut"]) == 0
    printed = capsys.readouterr().out
    for point in POINTS:
        assert f" {crashed.counts.get(point, 0)}  {point}" in printed
    assert "1 seeds" in printed


@pytest.mark.long
def test_disabled_faults_are_not_injected() -> None:
    counts = simulate(SeededShards(3, FAULTS, until=2)).counts
    assert not counts.keys() - {"additions"}


@pytest.mark.long
def test_each_fault_type_shared_with_other_simulators_takes_effect_in_the_shardkv_simulation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    seen = watch_effects(monkeypatch)
    own = tuple(name for name in FAULTS if name not in COMMON_FAULTS)
    with_all = (seed for seed in range(10_000) if set(Run(seed, own).faults) == COMMON_FAULTS.keys())
    for seed in islice(with_all, 8):
        assert simulate(SeededShards(seed, own)).violation is None
        if seen == COMMON_FAULTS.keys():
            break
    assert seen == COMMON_FAULTS.keys()
