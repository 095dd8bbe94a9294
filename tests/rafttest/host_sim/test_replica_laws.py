"""`rafttest sim-host --replicas`: its laws hold, and each of them fails for a planted bug."""

import pytest

from pyraft.host import Host
from pyraft.service.machine import Machine
from pyraft.service.node import Node
from pyraft.service.template import Template
from rafttest.__main__ import main
from rafttest.replica_sim.laws import LAWS
from rafttest.replica_sim.run import ReplicasRun, simulate


def silence_counts_as_empty(patch):
    async def nobody_objects(self):
        return {}

    patch.setattr(Host, "ask_to_join", nobody_objects)


def a_query_does_not_wait_for_the_leader(patch):
    send = Node._prepare_and_send

    async def hasty(self, method, request):
        return (
            self.machine.answer(request)
            if method.is_query and self.machine.cluster
            else await send(self, method, request)
        )

    patch.setattr(Node, "_prepare_and_send", hasty)


def the_founder_serves_alone(patch):
    patch.setattr(Template, "has_majority", True)


def a_learner_is_ready(patch):
    problem = Template.problem
    patch.setattr(Template, "problem", lambda self, has_begun: "" if has_begun else problem(self, has_begun))


def a_returned_volume_awaits_its_successor(patch):
    take_role = Template._take_role

    async def patient(self):
        return not self._is_leaving() and await take_role(self)

    patch.setattr(Template, "_take_role", patient)


def a_joiner_cannot_load_a_snapshot(patch):
    patch.setattr(Machine, "install", lambda self, data: 1 // 0)


FEW = ("crash", "power", "slow-link", "slow-disk", "stop", "scale", "list")
BUGS = [
    ("T1", silence_counts_as_empty, ReplicasRun(1, FEW, 80)),
    ("T2", a_query_does_not_wait_for_the_leader, ReplicasRun(6, FEW, 80)),
    ("T3", the_founder_serves_alone, ReplicasRun(1, ("empty", "return"), 30)),
    ("T4", a_learner_is_ready, ReplicasRun(3, FEW, 80)),
    ("T5", a_returned_volume_awaits_its_successor, ReplicasRun(3, FEW, 80)),
    ("T6", a_joiner_cannot_load_a_snapshot, ReplicasRun(4, FEW, 80)),
]


@pytest.mark.long
@pytest.mark.parametrize(("law", "plant", "first"), BUGS, ids=[plant.__name__ for _, plant, _ in BUGS])
def test_a_law_fails_for_a_planted_bug(law, plant, first, monkeypatch):
    """The first seed showed it when this was written; after other changes a later one may."""
    plant(monkeypatch)
    runs = (ReplicasRun(seed, first.without, first.until) for seed in range(first.seed, first.seed + 60))
    assert any((found := simulate(one).violation) and found.law == law for one in runs)


def test_each_law_has_a_planted_bug():
    assert {law for law, _, _ in BUGS} == set(LAWS)


@pytest.mark.slow
def test_a_seed_takes_the_same_course_each_time():
    first, second = (simulate(ReplicasRun(3, until=40)) for _ in range(2))
    assert first.violation is None
    assert first.counts["writes acknowledged"] > 0
    assert first.trace_hash == second.trace_hash


def test_an_unknown_fault_is_refused(capsys):
    with pytest.raises(SystemExit):
        main(["sim-host", "--replicas", "--without", "rain"])
    assert "expected some of crash" in capsys.readouterr().err
