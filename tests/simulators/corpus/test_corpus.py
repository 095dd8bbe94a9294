"""The regression seeds of `rafttest.sim.core.corpus` pass."""

from __future__ import annotations

import pytest

from rafttest.sim.core.corpus import CORPUS, Case
from rafttest.sim.core.run import run


@pytest.mark.long
@pytest.mark.histories
@pytest.mark.parametrize("case", CORPUS, ids=lambda case: case.run.arguments())
def test_regression_seeds_violate_no_invariant(case: Case) -> None:
    assert run(case.run.seed, options=case.run.options()).violation is None
