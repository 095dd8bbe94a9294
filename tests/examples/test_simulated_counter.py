"""The simulator tests the steps of a synchronous loop, as examples/simulated_counter.py shows."""

import pytest

from examples.simulated_counter import Counter, Simulated
from rafttest.loop_sim import run

pytestmark = pytest.mark.long


def test_the_counter_survives_faults():
    result = run(1, program=Simulated(), seconds=5, pages=None)
    assert result, str(result)
    assert result.counts["calls answered"] > 0


def test_a_counter_that_counts_its_own_calls_twice_is_found(monkeypatch):
    add_one = Counter.add_one

    def count_early(self, tag, on_done):
        add_one(self, tag, on_done)
        self.total += 1

    monkeypatch.setattr(Counter, "add_one", count_early)
    assert run(1, program=Simulated(), seconds=5, pages=None).violation.invariant == "equal-states"
