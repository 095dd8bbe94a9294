"""Boundary cases of the simulator's invariants: a history that is just legal, and one that is just illegal.

An invariant that is too strict raises false alarms, and one that is too lax misses bugs. Only one of the two histories
detects a comparison that is off by one.
"""

from __future__ import annotations

from dataclasses import replace

import pytest
import sim_borders_liveness
import sim_borders_logs
import sim_borders_members
from hypothesis import given
from hypothesis import strategies as st
from sim_borders import BORDERS
from sim_histories import LEADER, MadeHistory, entry
from test_sim_liveness import FLOWS, HEALTHY, LEADERLESS, changed

from pyraft import ConfChangeError, Config, MemoryStorage, NullLogger, RawNode
from raftpb.confchange import ConfChangeSingle, ConfChangeV2
from raftpb.enums import (
    ADD_LEARNER_NODE,
    ADD_NODE,
    MSG_APP_RESP,
    REMOVE_NODE,
    TRANSITION_AUTO,
    TRANSITION_JOINT_EXPLICIT,
    TRANSITION_JOINT_IMPLICIT,
)
from raftpb.message import ConfState, Message, Snapshot, SnapshotMetadata
from rafttest.seeds.violation import Violation
from rafttest.sim.core.checker import liveness, oracle
from rafttest.sim.core.checker.liveness import Question, View, check_idle
from tests.simulators.invariants.core import INVARIANTS

FILLED_BY = (sim_borders_logs, sim_borders_members, sim_borders_liveness)
"""Modules that note their borders when they are imported."""

BORDERED = {invariant for invariant, _, _ in BORDERS.values()}

WITHOUT: dict[str, str] = {
    "D5": "a damaged log is damaged by one bit or not; test_sim_invariants holds its history",
    "D8": "a node goes on or does not; test_sim_invariants holds its history",
    "N11": "a message is the one that was sent or another; test_sim_invariants holds its history",
}


@pytest.mark.parametrize("name", BORDERS)
def test_checker_accepts_each_history_that_only_just_satisfies_an_invariant(name: str) -> None:
    _, allowed, _ = BORDERS[name]
    allowed(MadeHistory())


@pytest.mark.parametrize("name", BORDERS)
def test_checker_rejects_each_history_that_only_just_breaks_an_invariant_and_names_that_invariant(name: str) -> None:
    invariant, _, beyond = BORDERS[name]
    with pytest.raises(Violation) as caught:
        beyond(MadeHistory())
    assert caught.value.invariant == invariant


@pytest.mark.parametrize("invariant", INVARIANTS)
def test_every_invariant_has_a_boundary_case_or_is_explicitly_exempt(invariant: str) -> None:
    assert (invariant in WITHOUT) != (invariant in BORDERED)


def test_valid_history_of_elections_commits_and_a_read_passes_the_checker() -> None:
    made = MadeHistory()
    made.checker.proposed.add(b"x")
    made.leads(1, 2)
    made.checker.offered(1, b"x")
    made.commits(2, [entry(3, 2), entry(4, 2, b"x")])
    made.says(2, Message(MSG_APP_RESP, 1, 2, 2, 0, 4))
    for one in (entry(3, 2), entry(4, 2, b"x")):
        made.checker.applied(1, one)
    made.checker.read_invoked(1, b"r")
    made.checker.read_answered(1, b"r", 4)
    made.shows(2, LEADER, 3, last=4)
    made.checker.elected(2, 3, 4, made.checker.index_to_show(3), 2)
    assert made.checker.highest == 4
    assert made.checker.reads_checked == 1


# The oracle: quorums and changes from their definitions.


@pytest.mark.parametrize(
    ("voters", "outgoing", "members", "expected"),
    [
        pytest.param((1, 2, 3, 4), (), (1, 2), False, id="half of four"),
        pytest.param((1, 2, 3, 4), (), (1, 2, 3), True, id="three of four"),
        pytest.param((1, 2, 3), (), (1,), False, id="one of three"),
        pytest.param((1, 2, 3), (), (1, 9, 8), False, id="strangers do not count"),
        pytest.param((1, 2, 3), (4, 5, 6), (1, 2, 4), False, id="one half of a joint one"),
        pytest.param((1, 2, 3), (4, 5, 6), (1, 2, 4, 5), True, id="both halves"),
        pytest.param((), (), (), False, id="nobody votes"),
    ],
)
def test_reference_model_quorum_needs_a_strict_majority_of_each_voter_set(
    voters: tuple[int, ...], outgoing: tuple[int, ...], members: tuple[int, ...], expected: bool
) -> None:
    assert oracle.is_quorum(ConfState(voters, voters_outgoing=outgoing), members) is expected


@pytest.mark.parametrize(
    ("conf", "sound"),
    [
        pytest.param(ConfState((1, 2, 3), learners=(4,)), True, id="a learner"),
        pytest.param(ConfState((1, 2, 3), learners=(3,)), False, id="a learner that votes"),
        pytest.param(ConfState((1, 2), learners=(3,), voters_outgoing=(1, 3)), False, id="a learner that still votes"),
        pytest.param(ConfState((1, 2), voters_outgoing=(1, 3), learners_next=(3,)), True, id="one that will learn"),
        pytest.param(ConfState((1, 2), voters_outgoing=(1, 3), learners_next=(4,)), False, id="that never voted"),
        pytest.param(ConfState(()), False, id="nobody"),
    ],
)
def test_reference_model_accepts_valid_membership_configurations_and_rejects_invalid_ones(
    conf: ConfState, sound: bool
) -> None:
    assert oracle.is_sound(conf) is sound


@pytest.mark.parametrize(("id", "votes"), [(1, True), (4, True), (7, False), (9, False)])
def test_reference_model_counts_incoming_and_outgoing_voters_but_not_learners_as_voters(id: int, votes: bool) -> None:
    conf = ConfState((1, 2, 3), learners=(7,), voters_outgoing=(3, 4))
    assert oracle.is_voter(conf, id) is votes


STEPS = st.lists(
    st.builds(ConfChangeSingle, st.sampled_from([ADD_NODE, REMOVE_NODE, ADD_LEARNER_NODE]), st.integers(0, 6)),
    max_size=3,
)
CHANGES = st.builds(
    ConfChangeV2,
    STEPS.map(tuple),
    st.sampled_from([TRANSITION_AUTO, TRANSITION_JOINT_IMPLICIT, TRANSITION_JOINT_EXPLICIT]),
)


@pytest.mark.slow
@given(st.lists(CHANGES, min_size=1, max_size=6))
def test_reference_model_and_raw_node_agree_on_the_result_of_random_conf_changes(changes: list[ConfChangeV2]) -> None:
    """The simulator has its own model of membership changes, the oracle, which shares no code with `RawNode`. For each
    random conf change, both must produce the same configuration, or both must refuse it.
    """
    conf = ConfState((1, 2, 3), (4,))
    storage = MemoryStorage()
    storage.apply_snapshot(Snapshot(b"", SnapshotMetadata(conf, 2, 1)))
    node = RawNode(Config(id=9, storage=storage, logger=NullLogger(), guard_loop=False))  # etcd's rules, without a log
    for change in changes:
        expected = oracle.change(conf, change)
        if expected is None:
            with pytest.raises(ConfChangeError):
                node.apply_conf_change(change)
            continue
        conf = node.apply_conf_change(change)
        assert conf == expected


@pytest.mark.parametrize(
    ("view", "lacks"),
    [
        pytest.param(
            replace(HEALTHY, cut=frozenset({(2, 1), (3, 1)})), liveness.no_reaching_leader, id="the leader hears nobody"
        ),
        pytest.param(
            replace(HEALTHY, cut=frozenset({(1, 2), (1, 3)})), liveness.no_reaching_leader, id="nobody hears the leader"
        ),
        pytest.param(changed(HEALTHY, 2, lambda one: replace(one, leader=3)), liveness.no_leader, id="another leader"),
        pytest.param(changed(HEALTHY, 1, lambda one: replace(one, unwritten=1)), liveness.unfinished, id="not written"),
        pytest.param(
            changed(HEALTHY, 2, lambda one: replace(one, state=b"x")), liveness.unfinished, id="another state"
        ),
    ],
)
def test_liveness_checks_detect_a_single_defect_such_as_a_leader_cut_off_in_one_direction(
    view: View, lacks: Question
) -> None:
    assert lacks(replace(view, highest=9)) != ""


def test_checker_does_not_report_replication_to_a_stopped_follower_as_stuck() -> None:
    view = replace(HEALTHY, nodes=HEALTHY.nodes[:2], followers=(FLOWS[0], replace(FLOWS[1], is_paused=True)))
    assert liveness.stuck_flow(view) == ""


@pytest.mark.parametrize("gone", ["before", "after"])
def test_checker_allows_log_growth_and_snapshots_in_an_idle_cluster_that_gains_or_loses_a_leader(gone: str) -> None:
    grown = changed(HEALTHY, 2, lambda one: replace(one, last=99))
    check_idle(*((LEADERLESS, grown) if gone == "before" else (HEALTHY, replace(LEADERLESS, snapshots_sent=9))), 10)
