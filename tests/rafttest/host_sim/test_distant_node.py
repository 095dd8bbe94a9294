"""The last step of the liveness phase, in which a node joins from far away."""

from __future__ import annotations

from dataclasses import replace

import pytest

from rafttest.host_sim import Ledger, Options, draw, run
from rafttest.host_sim.load import distant_node
from rafttest.host_sim.simulation import Simulation

POINT = "distant nodes that became voters"
LONG_LOG = replace(draw(1).group, snapshot_entries=10_000, catch_up_entries=5_000)
CALM = replace(draw(1), founders=3, seconds=0.5, latency=0.002, jitter=0.2, faults={}, group=LONG_LOG)


class UsersApplication(Ledger):
    pass


def is_possible(options: Options) -> bool:
    sim = Simulation(options, Ledger())
    try:
        return distant_node.is_possible(sim)
    finally:
        sim.loop.end()


@pytest.mark.slow
@pytest.mark.parametrize("founders", [1, 3])
def test_a_distant_node_becomes_a_voter_while_writes_go_on(founders: int) -> None:
    result = run(1, options=replace(CALM, founders=founders))
    assert result.violation is None
    assert result.counts[POINT] == 1


@pytest.mark.slow
def test_no_distant_node_joins_a_users_application() -> None:
    result = run(1, options=CALM, application=UsersApplication())
    assert result.violation is None
    assert POINT not in result.counts


@pytest.mark.parametrize(
    "change",
    [
        {"group": replace(LONG_LOG, snapshot_entries=30)},
        {"group": replace(LONG_LOG, catch_up_entries=3)},
        {"group": replace(LONG_LOG, election_ticks=3)},
        {"limits": replace(CALM.limits, handshake_seconds=0.2)},
        {"group": replace(LONG_LOG, snapshot_bytes=200)},
        {"group": replace(LONG_LOG, catch_up_bytes=0)},
        {"limits": replace(CALM.limits, ping_seconds=0.1)},
        {"limits": replace(CALM.limits, write_seconds=0.1)},
        {"limits": replace(CALM.limits, connections=2)},
        {"latency": 0.02, "jitter": 5.0},
        {"faults": {"options": 1.0}},
    ],
)
def test_no_distant_node_joins_where_correct_code_may_fail_to_promote_it(change: dict[str, object]) -> None:
    assert is_possible(CALM)
    assert not is_possible(replace(CALM, **change))


def test_at_least_one_seed_in_six_has_options_for_a_distant_node() -> None:
    assert sum(is_possible(draw(seed)) for seed in range(1, 181)) >= 30
