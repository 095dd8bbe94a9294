"""The seeds that once failed, each for the reason that `rafttest.sim.core.corpus` gives."""

from __future__ import annotations

import pytest

from rafttest.sim.core.corpus import CORPUS, Case
from rafttest.sim.core.run import run


@pytest.mark.long
@pytest.mark.histories
@pytest.mark.parametrize("case", CORPUS, ids=lambda case: case.run.arguments())
def test_what_once_failed_does_not_fail_again(case: Case) -> None:
    assert run(case.run.seed, options=case.run.options()).violation is None
