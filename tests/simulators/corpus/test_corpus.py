"""The seeds that once failed pass."""

from __future__ import annotations

import pytest

from rafttest.host_sim.seeded_run import SeededRun, simulate
from rafttest.sim.core.run import run
from tests.simulators.corpus.core import CORPUS, Case
from tests.simulators.corpus.hosts import HOST_CORPUS, HostCase


@pytest.mark.long
@pytest.mark.histories
@pytest.mark.parametrize("case", CORPUS, ids=lambda case: case.run.arguments())
def test_regression_seeds_violate_no_invariant(case: Case) -> None:
    assert run(case.run.seed, options=case.run.options()).violation is None


@pytest.mark.long
@pytest.mark.parametrize("case", HOST_CORPUS, ids=lambda case: case.run.arguments())
def test_regression_seeds_of_hosts_violate_no_invariant(case: HostCase) -> None:
    assert simulate(case.run).violation is None


@pytest.mark.long
def test_check_of_idle_members_waits_until_the_copy_of_a_state_has_expired(monkeypatch) -> None:
    """Without spare snapshots, the copy that a node of this seed keeps for a minute is one too many."""
    monkeypatch.setattr("rafttest.host_sim.checker.bounds._SPARE_SNAPSHOTS", 0)
    assert simulate(SeededRun(30)).violation is None
