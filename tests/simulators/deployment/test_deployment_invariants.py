"""The invariants of `python -m tests.simulators.deployment` hold, and each of them detects a planted bug."""

import errno
from dataclasses import replace

import pytest

from pyraft.admin import health, problems, state, status
from pyraft.host import Group, Host, NotServedError
from pyraft.host.net.recovery_records import Marks
from pyraft.host.runtime.recoveries import Recoveries
from pyraft.host.snapshots.space import DiskSpace
from pyraft.host.support import disk_space
from pyraft.service.cluster.bootstrap import Template
from pyraft.service.server import token_floor
from pyraft.service.server.node import Node
from pyraft.service.statemachine.machine import Machine
from tests.simulators.deployment.__main__ import main
from tests.simulators.deployment.invariants import INVARIANTS
from tests.simulators.deployment.options import FAULTS
from tests.simulators.deployment.run import ReplicasRun, simulate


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
    patch.setattr(Machine, "install_files", lambda self, reader: 1 // 0)


def the_check_asks_only_whether_nodes_answer(patch):
    patch.setattr(status, "_node_problems", lambda *_: ())
    patch.setattr(status, "_group_problems", lambda *_: ())
    patch.setattr(status, "_differing_lists", lambda *_: ())


def tokens_have_no_floor(patch):
    patch.setattr(token_floor, "FLOOR_LEVEL", 99)


def the_check_ignores_the_list(patch):
    patch.setattr(state, "drift_problems", lambda *_: [])


def a_call_needs_every_member(patch):
    send = Node._prepare_and_send

    async def demanding(self, method, request):
        if not self.group.members.ids <= self.host.reachable():
            raise NotServedError("a member is away", may_still_happen=False)
        return await send(self, method, request)

    patch.setattr(Node, "_prepare_and_send", demanding)


def a_late_request_replaces_the_successor(patch):
    add = Template.add

    async def add_at_any_version(self, node, address, version):
        await add(self, node, address, self._group.members.version)

    patch.setattr(Template, "add", add_at_any_version)


def the_probe_fails_for_any_difference(patch):
    def strict(group):
        return [replace(one, bars_serving=True) for one in problems.group_problems(group)]

    patch.setattr(health, "group_problems", strict)


def the_digest_depends_on_the_program(patch):
    digest = Machine.digest

    def with_class_name(self, **options):
        return digest(self, **options) + self.schema.classes[""].__name__.encode()

    patch.setattr(Machine, "digest", with_class_name)


def one_wrong_replica_counts_as_a_quorum(patch):
    patch.setattr(problems, "quorum_against", lambda member, voters, announced: list(voters))


def space_is_never_low(patch):
    patch.setattr(DiskSpace, "is_low", False)


def low_space_fails_the_probe(patch):
    def strict(*arguments):
        return [replace(one, bars_serving=True) for one in problems.node_problems(*arguments)]

    patch.setattr(health, "node_problems", strict)


def low_space_refuses_writes(patch):
    send = Node._prepare_and_send

    async def wary(self, method, request):
        space = disk_space(self.host)
        if space is not None and space.is_low and not method.is_query:
            raise NotServedError("space is low", may_still_happen=False)
        return await send(self, method, request)

    patch.setattr(Node, "_prepare_and_send", wary)


def a_recovery_stops_nobody(patch):
    patch.setattr(Recoveries, "note_recovery", lambda *_: None)


def a_restart_forgets_a_recovery(patch):
    patch.setattr(Marks, "__iter__", lambda _: iter(()))


def only(*faults):
    return tuple(name for name in FAULTS if name not in faults)


VOLUMES = only("pause", "cut", "empty", "return")
DEPLOYS = ReplicasRun(1004, only("deploy"), 80)
SMALL_DISKS = ReplicasRun(8, only("small-disk"), 30)
FORKS = ReplicasRun(6, only("careless", "fork"), 60)
BUGS = [
    ("T1", silence_counts_as_empty, ReplicasRun(11, only("name-missing", "empty"), 80)),
    ("T2", a_query_does_not_wait_for_the_leader, ReplicasRun(1, VOLUMES, 80)),
    ("T3", the_founder_serves_alone, ReplicasRun(1, only("pause", "cut"), 30)),
    ("T4", a_learner_is_ready, ReplicasRun(1, VOLUMES, 80)),
    ("T5", a_returned_volume_awaits_its_successor, ReplicasRun(198, VOLUMES, 80)),
    ("T6", a_joiner_cannot_load_a_snapshot, ReplicasRun(1, VOLUMES, 80)),
    ("T7", the_check_asks_only_whether_nodes_answer, FORKS),
    ("T8", tokens_have_no_floor, ReplicasRun(20, only("careless", "copy"), 100)),
    ("T9", the_check_ignores_the_list, ReplicasRun(49, only("careless", "other-list"), 60)),
    ("T10", a_call_needs_every_member, ReplicasRun(1, only(), 5)),
    ("T11", a_late_request_replaces_the_successor, ReplicasRun(9, only("late-request"), 120)),
    ("T12", the_probe_fails_for_any_difference, DEPLOYS),
    ("T13", the_digest_depends_on_the_program, DEPLOYS),
    ("T13", one_wrong_replica_counts_as_a_quorum, DEPLOYS),
    ("T14", space_is_never_low, SMALL_DISKS),
    ("T14", low_space_fails_the_probe, SMALL_DISKS),
    ("T14", low_space_refuses_writes, SMALL_DISKS),
    ("T15", a_recovery_stops_nobody, FORKS),
    ("T15", a_restart_forgets_a_recovery, FORKS),
]


@pytest.mark.long
@pytest.mark.parametrize(("invariant", "plant", "first"), BUGS, ids=[plant.__name__ for _, plant, _ in BUGS])
def test_simulator_detects_each_planted_deployment_bug_and_names_the_broken_invariant(
    invariant, plant, first, monkeypatch
):
    plant(monkeypatch)
    # Try up to 60 seeds, because changes to the code can shift which seed exposes a planted bug.
    runs = (ReplicasRun(seed, first.without, first.until) for seed in range(first.seed, first.seed + 60))
    assert any((found := simulate(one).violation) and found.invariant == invariant for one in runs)


def test_every_deployment_invariant_has_a_test_that_plants_a_bug_to_break_it():
    assert {invariant for invariant, _, _ in BUGS} == set(INVARIANTS)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("run", "point"),
    [
        pytest.param(ReplicasRun(11, only("name-missing", "empty"), 80), "names missing", id="name-without-record"),
        pytest.param(ReplicasRun(9, only("late-request"), 120), "requests overtaken", id="late-request"),
        pytest.param(ReplicasRun(1, VOLUMES, 80), "writes acknowledged", id="early-readiness"),
    ],
)
def test_each_regression_seed_still_triggers_the_scenario_it_was_kept_for_and_violates_no_invariant(run, point):
    # Each of these runs exposes a bug that tests/mutants plants.
    result = simulate(run)
    assert result.violation is None
    assert result.counts[point] > 0


@pytest.mark.slow
def test_replicas_with_uncorrupted_state_keep_serving_through_application_upgrades_and_rollbacks():
    result = simulate(DEPLOYS)
    assert result.violation is None
    assert result.counts.keys() >= {
        "versions rolled out",
        "versions rolled back",
        "snapshots during deploys",
        "calls among mixed versions",
        "wrong states noticed",
    }


@pytest.mark.slow
def test_low_disk_space_fails_the_health_check_but_violates_no_invariant():
    result = simulate(SMALL_DISKS)
    assert result.violation is None
    assert result.counts.keys() >= {"volumes filled", "checks red for low space"}


@pytest.mark.slow
def test_no_invariant_breaks_when_a_cluster_rejects_a_replicas_data_volume_and_removes_a_member():
    result = simulate(ReplicasRun(277, without=("crash", "name-missing", "pause", "stop"), until=69))
    assert result.violation is None
    assert result.counts["volumes refused"] > 0
    assert result.counts["members removed"] > 0


@pytest.mark.slow
def test_same_seed_gives_the_same_trace_hash():
    first, second = (simulate(ReplicasRun(3, until=40)) for _ in range(2))
    assert first.violation is None
    assert first.counts["writes acknowledged"] > 0
    assert first.trace_hash == second.trace_hash


def test_command_refuses_to_disable_an_unknown_fault(capsys):
    with pytest.raises(SystemExit):
        main(["--without", "rain"])
    assert "expected some of crash" in capsys.readouterr().err


@pytest.mark.long
@pytest.mark.parametrize("always", [False, True])
def test_simulator_reports_a_backup_that_fails_with_enospc_unless_its_disk_is_really_full(always, monkeypatch):
    backup, refusals = Group.backup, []

    async def watched(self):
        try:
            if always:
                raise OSError(errno.ENOSPC, "planted")
            async for piece in backup(self):
                yield piece
        except OSError as error:
            refusals.append(error.errno)
            raise

    monkeypatch.setattr(Group, "backup", watched)
    violation = simulate(ReplicasRun(21)).violation
    assert errno.ENOSPC in refusals
    assert "planted" in str(violation) if always else violation is None


@pytest.mark.long
def test_simulator_skips_delaying_a_join_request_and_passes_if_a_cluster_has_shrunk_to_one_replica():
    assert simulate(ReplicasRun(113)).violation is None
