"""One seed of the slow hosts, as a campaign runs it."""

from __future__ import annotations

import hashlib

from rafttest.host_sim.run import quiet
from rafttest.seeds.seed import Seed
from rafttest.virtual.thresholds import one_run_at_a_time
from tests.simulators.service.checked_run import Result
from tests.simulators.slow.plan import draw
from tests.simulators.slow.run import run_plan


def simulate(one: Seed, keeps_all: bool = False) -> Result:
    """Run the plan of a seed. A run has few events, so the result always keeps them all."""
    plan = draw(one.seed)
    with one_run_at_a_time(), quiet():
        outcome = run_plan(plan)
    counts = {"requests acknowledged": outcome.requests, "reads checked": outcome.reads}
    trace_hash = hashlib.blake2b(repr((outcome.events, outcome.steps)).encode(), digest_size=16).hexdigest()
    return Result(plan, len(outcome.events), trace_hash, counts, outcome.violation, tuple(outcome.events))


def shrink(one: Seed, invariant: str) -> Seed:
    """Return `one`, which has no faults to leave out."""
    return one
