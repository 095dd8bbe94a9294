"""A few seeds of the sharded store on real hosts; `run_seeds.py` runs more of them."""

from __future__ import annotations

import pytest
from hosts_by_seed import FAULTS
from run_seeds import POINTS, SeededShards, main, simulate


@pytest.mark.long
def test_nothing_is_lost_when_processes_die_while_slots_move() -> None:
    """What one seed draws changes with the host's code, so only the sums are expected to have everything."""
    outcomes = [simulate(SeededShards(seed)) for seed in (1, 2, 4, 6)]
    assert [outcome.violation for outcome in outcomes] == [None] * 4
    for name, least in (("additions", 80), ("move", 4), ("crashes", 4)):
        assert sum(outcome.counts.get(name, 0) for outcome in outcomes) >= least, name


@pytest.mark.long
def test_a_seed_is_the_same_history_each_time() -> None:
    one = SeededShards(7, until=4)
    assert simulate(one) == simulate(one)


@pytest.mark.long
def test_a_campaign_counts_crashes_by_step_and_role(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--seed", "3", "--until", "3", "--without", "cut"]) == 0
    printed = capsys.readouterr().out
    assert all(point in printed for point in POINTS)
    assert "1 seeds" in printed


@pytest.mark.long
def test_what_is_left_out_does_not_happen() -> None:
    counts = simulate(SeededShards(3, FAULTS, until=2)).counts
    assert not counts.keys() - {"additions"}
