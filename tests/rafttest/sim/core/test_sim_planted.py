"""The simulator detects planted application bugs from the clients' history, although every Raft node is correct."""

from __future__ import annotations

import pytest

from rafttest.sim.core.cluster.node import SimNode
from rafttest.sim.core.cluster.state_machine import KvRequest, Machine
from rafttest.sim.core.load.clients import Clients, _Client
from rafttest.sim.core.run import run

SEEDS = range(1, 9)


def broken_invariants() -> set[str]:
    """By the first of a few seeds that breaks any."""
    return next(({result.violation.invariant} for seed in SEEDS if (result := run(seed)).violation is not None), set())


@pytest.mark.long
def test_local_read_without_read_index_is_detected_as_not_linearizable(monkeypatch: pytest.MonkeyPatch) -> None:
    ask = Clients._try_read

    def read_at_once(self: Clients, client: _Client, node: SimNode) -> None:
        if self.sim.is_calm:
            ask(self, client, node)
            return
        self._reads[b"now"], client.read = client, b"now"
        self.answer(node, b"now")

    monkeypatch.setattr(Clients, "_try_read", read_at_once)
    assert broken_invariants() == {"S18"}


@pytest.mark.long
def test_simulator_detects_a_write_that_is_acknowledged_without_being_committed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:

    def write_at_once(self: Clients, client: _Client, number: int, node: SimNode) -> None:
        if client.write is not None:
            data = client.write.encode()
            self.sim.checker.once.effects[client.id, number] = self.sim.checker.highest
            self.acknowledge(data)

    monkeypatch.setattr(Clients, "_try_write", write_at_once)
    assert broken_invariants() == {"S20"}


@pytest.mark.slow
def test_simulator_detects_a_retried_request_that_is_applied_twice(monkeypatch: pytest.MonkeyPatch) -> None:
    def take(self: Machine, request: KvRequest, index: int) -> bool:
        self.values[request.key] = (request.value, index)
        return True

    monkeypatch.setattr(Machine, "take", take)
    assert broken_invariants() == {"S19"}
