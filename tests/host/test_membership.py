"""The values behind membership changes: `Members`, `Goal` (the target membership) and `Wish` (a requested change)."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyraft.host.membership import Context, Goal, Members, Wish, founding_contexts
from pyraft.util.errors import ChangeRefusedError
from raftpb import ConfState

THREE = Members(ConfState((1, 2, 3)), {1: "a:1", 2: "b:1", 3: "c:1"}, removed=frozenset({9}), version=5)
LEAVING = Members(ConfState((1, 4), (), (1, 2, 3), (2,)), {1: "a:1", 2: "b:1", 3: "c:1", 4: "d:1"}, version=5)
"""Joint: 4 comes, 3 leaves, and 2 will learn."""

IDS = st.integers(1, 2**63 - 1)


def voters(*ids: int, learners: tuple[int, ...] = (), **more: str) -> Goal:
    """A goal; `more`: addresses, as `n4="d:1"`."""
    return Goal(frozenset(ids), frozenset(learners), {int(name[1:]): address for name, address in more.items()})


@pytest.mark.parametrize(
    ("members", "goal", "reason"),
    [
        pytest.param(THREE, voters(), "this would remove the last voter", id="nobody votes"),
        pytest.param(THREE, voters(1, learners=(1,)), "1 cannot be voter and learner", id="both at once"),
        pytest.param(THREE, voters(0, 1), "expected an id from 1 to 2^63 - 1, got 0", id="zero"),
        pytest.param(THREE, voters(-1, 1), "expected an id from 1 to 2^63 - 1, got -1", id="negative"),
        pytest.param(THREE, voters(1, 2**63), "got 9223372036854775808", id="too large"),
        pytest.param(THREE, voters(1, 9, n9="x:1"), "node 9 was removed from the group", id="one that was removed"),
        pytest.param(
            THREE, voters(1, learners=(9,), n9="x:1"), "node 9 was removed", id="one that was removed, to learn"
        ),
        pytest.param(LEAVING, voters(1, 3), "node 3 was removed from the group", id="one that leaves right now"),
        pytest.param(THREE, voters(1, 4), "expected the address of the new member 4", id="a newcomer from nowhere"),
        pytest.param(THREE, Goal(frozenset({1}), version=4), "expected version 5 of the members, got 4", id="too late"),
    ],
)
def test_invalid_target_membership_is_refused_with_the_reason(members: Members, goal: Goal, reason: str) -> None:
    with pytest.raises(ChangeRefusedError) as told:
        members.with_goal(goal)
    assert reason in str(told.value)


@pytest.mark.parametrize(
    ("wish", "goal"),
    [
        pytest.param(Wish({4: "d:1"}, {}, frozenset()), voters(1, 2, 3, 4, n4="d:1"), id="somebody joins"),
        pytest.param(Wish({}, {4: "d:1"}, frozenset()), voters(1, 2, 3, learners=(4,), n4="d:1"), id="to learn"),
        pytest.param(Wish({}, {3: ""}, frozenset()), voters(1, 2, learners=(3,), n3=""), id="a voter shall only learn"),
        pytest.param(Wish({}, {}, frozenset({3})), voters(1, 2), id="somebody leaves"),
        pytest.param(
            Wish({4: "d:1"}, {5: "e:1"}, frozenset({1, 2, 3})),
            voters(4, learners=(5,), n4="d:1", n5="e:1"),
            id="all new",
        ),
    ],
)
def test_target_membership_is_the_current_one_with_the_requested_additions_demotions_and_removals(
    wish: Wish, goal: Goal
) -> None:
    made = wish.goal_after(THREE)
    assert (made.voters, made.learners, made.addresses, made.version) == (goal.voters, goal.learners, goal.addresses, 5)
    assert wish.is_in(made)
    assert not wish.is_reached(THREE)


def test_requested_change_is_merged_into_the_pending_target_membership() -> None:
    first = Wish({4: "d:1"}, {}, frozenset({3})).goal_after(THREE)
    second = Wish({}, {5: "e:1"}, frozenset({2})).goal_after(THREE.with_goal(first))
    assert second.voters == {1, 4}
    assert second.learners == {5}
    assert second.addresses == {4: "d:1", 5: "e:1"}
    third = Wish({}, {}, frozenset({4})).goal_after(THREE.with_goal(first))  # it has not even joined
    assert third.voters == {1, 2, 3}


@pytest.mark.parametrize(
    ("wish", "voters"),
    [
        (Wish({}, {4: ""}, frozenset()), {1, 2, 3}),
        (Wish({}, {}, frozenset({3, 4})), {1, 2}),
        (Wish({5: "e:1"}, {}, frozenset({4})), {1, 2, 5}),
    ],
)
def test_cancelling_a_replacement_keeps_the_old_voter_unless_it_is_removed_or_replaced_again(
    wish: Wish, voters: set[int]
) -> None:
    replacing = THREE.with_goal(Wish({4: "d:1"}, {}, frozenset({3})).goal_after(THREE))
    assert wish.goal_after(replacing).voters == voters


def test_change_requested_in_a_joint_configuration_omits_the_outgoing_voters() -> None:
    # `LEAVING` is a joint configuration without a target membership, as after an earlier leader abandoned the target.
    goal = Wish({5: "e:1"}, {}, frozenset()).goal_after(LEAVING)
    assert goal.voters == {1, 4, 5}
    assert goal.learners == {2}
    assert LEAVING.with_goal(goal).goal == goal


@pytest.mark.parametrize(
    ("wish", "reason"),
    [
        pytest.param(Wish({}, {}, frozenset({4, 5})), "4, 5: not a member", id="strangers leave"),
        pytest.param(Wish({3: ""}, {3: ""}, frozenset()), "3 cannot be voter and learner", id="voter and learner"),
        pytest.param(Wish({3: ""}, {}, frozenset({3})), "3 cannot be", id="joins and leaves"),
        pytest.param(Wish({}, {3: ""}, frozenset({3})), "3 cannot be", id="learns and leaves"),
    ],
)
def test_contradictory_change_or_removal_of_a_non_member_is_refused(wish: Wish, reason: str) -> None:
    with pytest.raises(ChangeRefusedError, match=reason):
        wish.goal_after(THREE)


def test_members_track_a_replacement_through_learner_joint_and_final_configurations() -> None:
    goal = voters(1, 2, 4, n4="d:1")
    started = THREE.with_goal(goal)
    assert (started.goal, started.goal_number, started.version) == (goal, 6, 6)
    assert started.addresses[4] == "d:1"
    assert started.end_of(6) is None
    learning = started.with_configuration(ConfState((1, 2, 3), (4,)))
    assert learning.voters == {1, 2, 3}
    assert learning.learners == {4}
    joint = learning.with_configuration(ConfState((1, 2, 4), (), (1, 2, 3)))
    assert joint.is_joint
    assert joint.voters == {1, 2, 3, 4}
    assert joint.leaving == {3}  # it counts until the end
    assert joint.removed == {9}
    assert joint.goal == goal
    done = joint.with_configuration(ConfState((1, 2, 4)))
    assert done.removed == {3, 9}
    assert (done.goal, done.version) == (None, 9)
    assert done.addresses == {1: "a:1", 2: "b:1", 4: "d:1"}
    assert done.end_of(6) == ""
    for members in (started, learning, joint, done):
        assert Members.decode(members.encode(), members.conf_state) == members


def test_change_to_the_membership_that_a_group_already_has_completes_at_once() -> None:
    now = THREE.with_goal(voters(1, 2, 3))
    assert (now.goal, now.end_of(6)) == (None, "")


def test_members_record_why_recent_changes_were_replaced_or_abandoned() -> None:
    first = THREE.with_goal(voters(1, 2, 3, 4, n4="d:1"))
    second = first.with_goal(voters(1, 2, 3, 5, n5="e:1"))
    assert first.without_goal(5, "some other goal") is first
    ended = second.without_goal(7, "5 did not catch up")
    assert ended.goal is None
    assert [ended.end_of(number) for number in (6, 7)] == ["another change took its place", "5 did not catch up"]
    assert ended.addresses == THREE.addresses  # nothing is left of those who never came
    for _ in range(20):
        ended = ended.with_goal(voters(1, 2, 3))
    assert len(ended.ended) == 8
    assert ended.end_of(7) == "it ended unseen, while this node was catching up"


def test_founders_write_the_same_entries_in_whatever_order_they_are_named() -> None:
    contexts = founding_contexts([2, 1])
    assert [(id, Context.decode(context)) for id, context in contexts.items()] == [(1, Context(0)), (2, Context(1))]


@given(st.binary(max_size=60) | st.text(max_size=60).map(str.encode) | st.just(b"[" * 100_000))
def test_arbitrary_bytes_round_trip_as_conf_change_context_or_target_membership_or_are_refused(data: bytes) -> None:
    for kind in (Context, Goal):
        try:
            value = kind.decode(data)
        except ChangeRefusedError:
            continue
        assert kind.decode(value.encode()) == value


@given(st.integers(0, 2**62))
def test_conf_change_context_round_trips_through_its_encoding(after: int) -> None:
    assert Context.decode(Context(after).encode()) == Context(after)


@pytest.mark.slow
@given(
    st.frozensets(IDS),
    st.frozensets(IDS),
    st.dictionaries(IDS, st.text(max_size=20)),
    st.none() | st.integers(0, 2**62),
    st.integers(0, 2**40),
)
def test_target_membership_round_trips_through_its_encoding(
    voters: frozenset[int], learners: frozenset[int], addresses: dict[int, str], version: int | None, patience: int
) -> None:
    goal = Goal(voters, learners, addresses, version, patience)
    assert Goal.decode(goal.encode()) == goal
