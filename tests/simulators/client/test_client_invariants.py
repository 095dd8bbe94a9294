"""raftexample's client keeps its promises under seeded faults, and the simulator notices if it does not."""

import asyncio
import os
import subprocess
import sys

import pytest
from code_blocks import ROOT

from examples.raftexample.client import failover, sessions
from examples.raftexample.cluster import Cluster, Lease
from examples.raftexample.store import leases
from pyraft.blocks import Held
from tests.simulators.client.faults import FAULTS
from tests.simulators.client.run import ClientRun, simulate


@pytest.mark.parametrize("seed", [0, 1, pytest.param(2, marks=pytest.mark.long)])
def test_clients_keep_their_promises_under_faults(seed):
    result = simulate(ClientRun(seed, until=None if seed == 2 else 25))
    assert result.violation is None
    assert all(result.counts[point] for point in ("writes acknowledged", "locks released", "copies"))


@pytest.mark.long
def test_seed_repeats_exactly_in_one_process_and_in_another():
    hashes = {simulate(ClientRun(3, until=25)).trace_hash for _ in range(2)}
    command = [sys.executable, "-m", "tests.simulators.client", "--seed", "3", "--until", "25"]
    output = subprocess.check_output(command, cwd=ROOT, env={**os.environ, "PYTHONHASHSEED": "7"}, text=True)
    assert len(hashes) == 1
    assert f"trace {hashes.pop()}\n" in output


async def revoke_silently(self, lease):
    return await self.write(lambda node, once: self.client.revoke(node, lease, once=once))


def ask_slowly(self, ask, seconds):
    return failover.Failover.ask_in_time(self, ask, 3 * seconds)


MISTAKES = {
    "C2": ("pause", sessions, "WINDOW", 1),
    "C3": ("reset", Cluster, "revoke", revoke_silently),
    "C4": ("stall", Held, "check", lambda _: None),
    "C5": ("hide", Cluster, "ask_in_time", ask_slowly),
    "C6": ("stall", leases, "SPARE_STEPS", 20),
    "C8": ("burst", failover, "WINDOW", 1000),
    "C9": ("stall", Lease, "wait_until_lost", lambda _: asyncio.Future()),
}
"""For an invariant, a fault and a replacement that together violate it."""


@pytest.mark.long
@pytest.mark.parametrize("invariant", MISTAKES)
def test_simulator_finds_a_mistake(invariant, monkeypatch):
    fault, *replacement = MISTAKES[invariant]
    monkeypatch.setattr(*replacement)
    runs = (ClientRun(seed, tuple(one for one in FAULTS if one != fault)) for seed in range(30))
    violations = (simulate(run).violation for run in runs if run.options().faults)
    assert next(filter(None, violations)).invariant == invariant
