"""Each listed invariant of the simulator has a check and a violating test case, and no check uses an unlisted name."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
import test_sim_liveness
from test_sim_invariant_boundaries import BORDERED

import rafttest
from raftpb.enums import MSG_HEARTBEAT
from raftpb.message import Message
from rafttest.seeds.violation import Violation
from rafttest.sim.core.cluster.disk import READ, SimDisk, SimDiskError
from rafttest.sim.core.cluster.frame import encode_frame
from rafttest.sim.core.cluster.network import Envelope
from rafttest.sim.core.draw import draw
from rafttest.sim.core.load.nemesis import Nemesis, add_node
from rafttest.sim.core.load.workload import Workload
from rafttest.sim.core.simulation import Simulation
from tests.simulators.invariants import determinism
from tests.simulators.invariants.core import INVARIANTS

NAME = re.compile(r"""["']([A-Z]\d+)["']""")
RAISES = re.compile(r"""(?:Violation\(|demand\(|within\(|Watch\(|_await\()[^)]*?["']([A-Z]\d+)["']""", re.S)


def a_simulation() -> Simulation:
    """Three nodes that run; nothing has happened yet."""
    sim = Simulation(replace(draw(1), voters=3, spares=0))
    for id in (1, 2, 3):
        add_node(sim, id)
    return sim


def damaged_log_is_accepted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SimDisk, "rot", lambda self, random: None)
    sim = a_simulation()
    Nemesis(sim, Workload(sim)).rot()


def node_goes_on_after_a_failed_read(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its core has not seen the failure at all."""
    try:
        raise SimDiskError(1, READ)
    except SimDiskError as error:
        a_simulation().nodes[1].fail(error)


def frame_holds_another_message(monkeypatch: pytest.MonkeyPatch) -> None:
    sent, received = Message(MSG_HEARTBEAT, 1, 2, 5), Message(MSG_HEARTBEAT, 1, 2, 4)
    sim = a_simulation()
    sim._deliver(sim.nodes[1], Envelope(sent, 1, 0, encode_frame(received)))


CASES: dict[str, list[Callable[[pytest.MonkeyPatch], None]]] = {
    "D5": [damaged_log_is_accepted],
    "D8": [node_goes_on_after_a_failed_read],
    "N11": [frame_holds_another_message],
}


@pytest.mark.parametrize(
    ("invariant", "history"),
    [
        pytest.param(invariant, history, id=f"{invariant}-{history.__name__}")
        for invariant in CASES
        for history in CASES[invariant]
    ],
)
def test_checker_rejects_each_invalid_history_and_names_the_invariant_that_it_breaks(
    invariant: str, history: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(Violation) as caught:
        history(monkeypatch)
    assert caught.value.invariant == invariant


def sources() -> list[Path]:
    return sorted((Path(rafttest.__file__).parent / "sim" / "core").rglob("*.py"))


@pytest.mark.parametrize("invariant", INVARIANTS)
def test_every_invariant_has_a_test_case_that_violates_it(invariant: str) -> None:
    assert invariant in BORDERED or test_sim_liveness.CASES.get(invariant) or CASES.get(invariant)


def test_every_invariant_that_a_test_case_names_is_declared_by_the_simulator() -> None:
    assert {*BORDERED, *test_sim_liveness.CASES, *CASES} <= set(INVARIANTS)


def test_every_violation_that_the_simulator_can_raise_names_a_declared_invariant() -> None:
    raised = {name: path.name for path in sources() for name in RAISES.findall(path.read_text())}
    assert {"S1", "S25", "L1", "L8"} <= set(raised)
    assert {name: where for name, where in raised.items() if name not in INVARIANTS} == {}


def test_every_declared_invariant_is_named_in_the_simulators_checking_code() -> None:
    checks = [*sources(), Path(determinism.__file__)]
    named = {name for path in checks for name in NAME.findall(path.read_text())}
    assert set(INVARIANTS) - named == set()
