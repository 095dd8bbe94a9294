"""Slow disks, links and state machines cause no needless elections or duplicate entries in simulated hosts."""

from __future__ import annotations

import pytest

from pyraft.host.replica.leading import election_clock, transfers
from pyraft.host.replica.requests import retries
from rafttest.seeds.seed import Seed
from tests.simulators.slow import run
from tests.simulators.slow.__main__ import main
from tests.simulators.slow.plan import Plan
from tests.simulators.slow.run import run_plan
from tests.simulators.slow.seeds import simulate

ALL = (1, 2, 3)
SLOW_DISKS = Plan(sync_seconds=dict.fromkeys(ALL, 1.2), burst=4)
SLOW_LINKS = Plan(bytes_per_second=dict.fromkeys(ALL, 200_000), rounds=1, request_bytes=500_000, groups=2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("plan", "terms", "said"),
    [
        pytest.param(SLOW_DISKS, 0, "the disk is slow: syncs", id="all disks"),
        pytest.param(Plan(sync_seconds={1: 2.0}), 1, "which is faster", id="the leader's disk"),
        pytest.param(Plan(sync_seconds={2: 4.0}, rounds=1), 0, "", id="a follower's disk"),
        pytest.param(
            Plan(sync_seconds=dict.fromkeys(ALL, 2.5), is_slow_from_start=True, rounds=1), 0, "", id="an election"
        ),
        pytest.param(SLOW_LINKS, 0, "the link from node 1 is slow", id="all links"),
        pytest.param(Plan(apply_seconds=dict.fromkeys(ALL, 0.02), burst=60), 0, "", id="all state machines"),
        pytest.param(Plan(apply_seconds={1: 0.03}, burst=60), 0, "", id="the leader's state machine"),
        pytest.param(
            Plan(groups=12, apply_seconds={1: 0.01}, burst=60, is_spread=True), 0, "", id="many state machines"
        ),
        pytest.param(Plan(apply_seconds={2: 0.6}, rounds=1), 0, "the state machine is slow", id="long requests"),
    ],
)
def test_slow_disks_links_or_state_machines_cause_no_needless_elections_or_duplicate_log_entries(
    plan, terms, said, caplog
) -> None:
    outcome = run_plan(plan)
    assert outcome.violation is None
    assert outcome.terms == terms
    back_offs = 3 if plan.bytes_per_second else 0  # short requests wait behind long ones for more than 3 s
    assert outcome.logged <= (1 + terms) * outcome.requests + 1 + back_offs  # the Client registers
    assert said in caplog.text


@pytest.mark.slow
def test_simulator_detects_retries_that_flood_the_log_with_duplicates(monkeypatch) -> None:
    monkeypatch.setattr(retries.Retries, "on_ticks", lambda self, *_: self._send_again())
    assert run_plan(SLOW_DISKS).violation.invariant == "H21"


@pytest.mark.long
def test_simulator_detects_endless_leadership_transfers_on_slow_disks(monkeypatch) -> None:
    def give_way(self, *_):
        replica = self._replica
        if replica.leads and replica.log.ticks_under_way >= 5:
            replica.node.transfer_leader(replica.id % 3 + 1)

    monkeypatch.setattr(transfers.Transfers, "on_ticks", give_way)
    assert run_plan(Plan(sync_seconds=dict.fromkeys(ALL, 0.7), rounds=8)).violation.invariant == "H20"


@pytest.mark.long
def test_simulator_detects_an_election_that_never_ends_on_slow_disks(monkeypatch) -> None:
    monkeypatch.setattr(election_clock.ElectionClock, "pass_on", lambda self, ticks, _: ticks)
    monkeypatch.setattr(run, "_WAIT_SECONDS", 60.0)
    assert run_plan(Plan(sync_seconds=dict.fromkeys(ALL, 2.5), is_slow_from_start=True)).violation.invariant == "H22"


@pytest.mark.slow
def test_command_prints_the_trace_hash_of_its_seed(capsys) -> None:
    result = simulate(Seed(20))
    assert result.violation is None
    assert result.counts["requests acknowledged"] > 0
    assert main(["--seed", "20"]) == 0
    assert f"trace {result.trace_hash}\n" in capsys.readouterr().out
