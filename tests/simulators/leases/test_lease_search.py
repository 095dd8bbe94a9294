"""The search for lease violations detects planted ones, models the assumed clock drift, and finds none in pyraft."""

from __future__ import annotations

from itertools import product

import pytest

from pyraft import COMPILED, Role
from pyraft.core.rules import transitions
from pyraft.core.rules.raft import Raft
from tests.simulators.leases import clock
from tests.simulators.leases.command import BUDGETS, main, parse, tasks
from tests.simulators.leases.group import IDS, GroupState, Move, act, decoded, events
from tests.simulators.leases.key import key
from tests.simulators.leases.search import broken, search
from tests.simulators.leases.starts import STARTS, VARIANTS, setting_of, start

NONE = BUDGETS["time and messages"]


def settle_in(state: GroupState, kind: str, node: int, **of: object) -> GroupState:
    """The state after the one event of that kind at `node`; of messages, the one of that type, sender and term."""
    setting = SETTING
    for event in events(setting, state):
        if (event.kind, event.node) != (kind, node):
            continue
        if kind == "deliver":
            m = decoded(event.message)
            if (m.type.name, m.from_) != (of["type"], of["sender"]):
                continue
        after = act(setting, state, node, event)
        assert after is not None
        return after
    raise AssertionError(f"no {kind} {of} at {node}")


SETTING = setting_of("defaults", 3, 6)

C2 = [
    ("deliver", 2, "MsgPreVote", 3),
    ("tick", 1, "", 0),
    ("deliver", 2, "MsgHeartbeat", 1),
    ("deliver", 1, "MsgHeartbeatResp", 2),
    ("deliver", 3, "MsgPreVoteResp", 2),
    ("deliver", 3, "MsgPreVote", 2),
    ("deliver", 2, "MsgPreVoteResp", 3),
    ("deliver", 2, "MsgVote", 3),
]


@pytest.mark.parametrize("forgets", [False, True], ids=["kept", "forgotten"])
def test_lease_check_detects_a_follower_that_forgets_its_lease_on_a_term_change(
    monkeypatch: pytest.MonkeyPatch, forgets: bool
) -> None:
    if forgets:
        if COMPILED:
            pytest.skip("compiled code cannot be patched")
        reset = transitions.reset

        def reset_all(r: Raft, term: int) -> None:
            reset(r, term)
            r.promise.ticks_left = 0

        monkeypatch.setattr(transitions, "reset", reset_all)
    state = start("rivals", SETTING, NONE)
    # In this schedule, `reset_all` lets a follower vote just after it has granted a lease.
    for kind, node, type, sender in C2:
        state = settle_in(state, kind, node, type=type, sender=sender)
        assert broken(state) == ""
    votes = [m for m in map(decoded, state.wire) if m.type.name == "MsgVoteResp"]
    assert bool(votes) is forgets
    if forgets:
        state = settle_in(state, "deliver", 3, type="MsgVoteResp", sender=2)
        assert "3 leads term" in broken(state)


@pytest.mark.long
def test_search_finds_a_follower_that_campaigns_during_the_lease_that_it_granted() -> None:
    """With `lease_outlives_term` off, a follower can campaign just after it has granted its leader a lease. The state
    space search must find a sequence of events in which that breaks the lease.
    """
    setting = setting_of("defaults", 3, 4, lease_outlives_term=False)
    begun = start("quiet", setting, BUDGETS["two campaigns"])
    for kind, node in (("tick", 1), ("deliver", 2)):
        event = next(event for event in events(setting, begun) if (event.kind, event.node) == (kind, node))
        after = act(setting, begun, node, event)
        assert after is not None
        begun = after
    found = search(setting, begun, 6, 60_000)
    assert found.schedule
    assert [event.kind for event in found.schedule].count("campaign") == 1
    state = begun
    for event in found.schedule:
        assert broken(state) == ""
        after = act(setting, state, event.node, event)
        assert after is not None
        state = after
    assert broken(state), "the schedule can be played again"


@pytest.mark.long
@pytest.mark.histories
@pytest.mark.parametrize("variant", VARIANTS)
@pytest.mark.parametrize("name", STARTS)
def test_search_finds_no_lease_violation_from_any_start_state(variant: str, name: str) -> None:
    for election_tick in (3, 4):
        setting = setting_of(variant, election_tick, 6)
        first = start(name, setting, NONE)
        for budget in BUDGETS.values():
            found = search(setting, first._replace(budget=budget), 60, 300)
            assert found.schedule == ()
            assert found.states > 100 or found.is_complete


@pytest.mark.parametrize("name", STARTS)
def test_every_initial_state_of_the_model_checker_has_a_leader_and_no_lease_violation(name: str) -> None:
    state = start(name, SETTING, NONE)
    assert any(part.core.role is Role.StateLeader for part in state.parts)
    assert broken(state) == ""
    assert state.parts[0].core.log.committed >= 3, "a leader that may answer has committed in its term"


@pytest.mark.long
def test_search_of_a_small_state_space_completes() -> None:
    setting = setting_of("defaults", 3, 6)
    first = start("elected", setting, NONE)._replace(wire=())
    # Every message is lost, so the nodes only tick until no leader is left.
    setting.most_messages = 0
    found = search(setting, first, 60, 10_000)
    assert found.is_complete
    assert found.schedule == ()


# The clock


def orders(election_tick: int, length: int) -> list[tuple[int, ...]]:
    """Every order of ticks that the clock admits."""
    found: list[tuple[int, ...]] = []

    def go(order: tuple[int, ...], now: clock.Clock) -> None:
        if len(order) == length:
            found.append(order)
            return
        for node in range(clock.NODES):
            if clock.may_tick(now, node, election_tick):
                go((*order, node), clock.tick(now, node))

    go((), clock.begin(election_tick))
    return found


def is_assumed(order: tuple[int, ...], n: int) -> bool:
    """From right after a tick of a, or the beginning, to its (n - 2)th tick after that: at most n - 1 of others."""
    for a in range(clock.NODES):
        ticks_of_a = [at for at, node in enumerate(order) if node == a]
        for begin in [-1, *ticks_of_a]:
            later = [at for at in ticks_of_a if at > begin]
            end = later[n - 3] if len(later) >= n - 2 else len(order)
            window = order[begin + 1 : end]
            if any(window.count(b) > n - 1 for b in range(clock.NODES) if b != a):
                return False
    return True


@pytest.mark.parametrize("election_tick", [3, 4])
def test_model_checker_allows_exactly_the_tick_orders_within_the_clock_drift_that_leases_assume(
    election_tick: int,
) -> None:
    length = 8
    admitted = set(orders(election_tick, length))
    for order in product(range(clock.NODES), repeat=length):
        assert (order in admitted) is is_assumed(order, election_tick), order


# What makes two states the same


def test_model_checker_treats_states_that_differ_only_by_swapped_followers_as_equal() -> None:
    state = start("elected", SETTING, BUDGETS["two campaigns"])
    budget = BUDGETS["two campaigns"]
    state = state._replace(wire=(), clock=clock.begin(3))
    ticked = {node: act(SETTING, state, node, Move("tick", node, budget)) for node in IDS}
    two, three = ticked[2], ticked[3]
    assert two is not None
    assert three is not None
    assert key(SETTING, two) == key(SETTING, three)
    one = ticked[1]
    assert one is not None
    assert key(SETTING, one) != key(SETTING, two)


def test_model_checker_treats_states_of_an_idle_group_that_differ_only_in_elapsed_ticks_as_equal() -> None:
    early = start("elected", SETTING, NONE)
    late = early
    for _ in range(99):
        for node in IDS:
            after = act(SETTING, late, node, Move("tick", node, NONE))
            assert after is not None
            late = after
        while late.wire:
            message = late.wire[0]
            after = act(SETTING, late, decoded(message).to, Move("deliver", decoded(message).to, NONE, message))
            assert after is not None
            late = after
    assert late.parts[0].core.ticks == early.parts[0].core.ticks + 99
    assert key(SETTING, late._replace(clock=early.clock)) == key(SETTING, early)


def test_model_checker_does_not_treat_followers_with_different_options_as_interchangeable() -> None:
    setting = setting_of("node by node", 3, 6)
    state = start("elected", setting, NONE)._replace(wire=())
    two, three = (act(setting, state, node, Move("tick", node, NONE)) for node in (2, 3))
    assert two is not None
    assert three is not None
    assert key(setting, two) != key(setting, three)


# The command


def test_default_search_covers_every_combination_of_start_state_and_node_options() -> None:
    every = list(tasks(parse([])))
    assert {(task.variant, task.start) for task in every} == set(product(VARIANTS, STARTS))
    assert {task.budget for task in every} == set(BUDGETS)


def test_lease_search_command_exits_0_and_reports_no_broken_lease(capsys: pytest.CaptureFixture[str]) -> None:
    few = ["--states", "50", "--election-tick", "3", "--variant", "defaults", "--start", "quiet", "--jobs", "1"]
    assert main(few) == 0
    assert "0 found a broken lease" in capsys.readouterr().out


@pytest.mark.parametrize(
    "arguments", [["--states", "0"], ["--depth", "0"], ["--variant", "defaults", "--budget", "a forgotten leader"]]
)
def test_arguments_that_leave_nothing_to_search_exit_2(
    arguments: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(arguments) == 2
    assert "nothing would be searched" in capsys.readouterr().err


@pytest.mark.long
def test_lease_search_command_prints_the_violating_schedule_and_exits_1(capsys: pytest.CaptureFixture[str]) -> None:
    arguments = ["--states", "60000", "--election-tick", "3", "--variant", "defaults", "--start", "quiet"]
    code = main([*arguments, "--budget", "two campaigns", "--off", "lease_outlives_term", "--jobs", "1"])
    told = capsys.readouterr().out
    assert code == 1
    assert "BROKEN" in told
    assert "campaign 2" in told
