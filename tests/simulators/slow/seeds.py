"""One seed of the slow hosts, as a campaign runs it."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass

from rafttest.host_sim.run import quiet
from rafttest.seeds.seed import Seed
from rafttest.seeds.violation import Violation
from rafttest.virtual.thresholds import one_run_at_a_time
from tests.simulators.slow.plan import Plan, draw
from tests.simulators.slow.run import run_plan


@dataclass(frozen=True, slots=True)
class SlowResult:
    """The `rafttest.seeds.campaign.Result` of one seed."""

    options: Plan
    events: int
    trace_hash: str
    counts: dict[str, int]
    violation: Violation | None
    last_events: tuple[str, ...]


def simulate(one: Seed, keeps_all: bool = False) -> SlowResult:
    """Run the plan of a seed. A run has few events, so the result always keeps them all."""
    plan = draw(one.seed)
    with one_run_at_a_time(), quiet():
        outcome = run_plan(plan)
    counts = {"requests acknowledged": outcome.requests, "reads checked": outcome.reads}
    trace_hash = hashlib.blake2b(repr((outcome.events, outcome.steps)).encode(), digest_size=16).hexdigest()
    return SlowResult(plan, len(outcome.events), trace_hash, counts, outcome.violation, tuple(outcome.events))


def shrink(one: Seed, invariant: str) -> Seed:
    """Return `one`, which has no faults to leave out."""
    return one
