"""Seeded simulations of slot moves under load. `shard_simulation` checks the invariants."""

from __future__ import annotations

from collections import Counter

import pytest
from shard_simulation import STEPS, Simulation

SEEDS = 240
PORTIONS = 4


@pytest.mark.long
@pytest.mark.parametrize("portion", range(PORTIONS))
def test_slot_moves_under_load_neither_lose_nor_duplicate_writes(portion: int) -> None:
    seen: Counter[str] = Counter()
    for seed in range(portion, SEEDS, PORTIONS):
        simulation = Simulation(seed)
        try:
            simulation.run(300)
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
        seen += simulation.seen
    wanted = {"two movers", "repeated", "MOVED", "MIGRATING", "IMPORTING", "NOT_HERE"}
    wanted |= {step.name for step in STEPS} | {f"crash at {step.name}" for step in STEPS}
    assert wanted <= seen.keys(), f"never seen: {wanted - seen.keys()}"
