"""LostLeaders: what followers do when the process of their leader has ended."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from pyraft.host import GroupOptions
from pyraft.host.runtime.lost_leaders import LostLeaders

MEMBERS = frozenset({1, 2, 3})


class FakeDriver:
    """Counts what it is asked to do."""

    def __init__(self) -> None:
        self.forgotten = 0
        self.campaigns = 0

    def forget_leader(self) -> None:
        self.forgotten += 1

    def campaign(self) -> None:
        self.campaigns += 1


def make_group(leader: int, options: GroupOptions | None = None, voters: frozenset[int] = MEMBERS) -> Any:
    group: Any = FakeDriver()
    group.leader, group.options, group.members = leader, options or GroupOptions(), SimpleNamespace(voters=voters)
    return group


def follow(group: Any, processes: dict[int, int], node: int = 1, number: int = 0) -> Callable[[int], None]:
    """Return what passes ticks on to a node that has seen its leader run."""
    leaders = LostLeaders(node, processes.__getitem__)

    def pass_ticks(ticks: int) -> None:
        leaders.on_ticks(ticks, {number: group})

    pass_ticks(1)
    assert group.forgotten == 0
    return pass_ticks


@pytest.mark.parametrize("process", [0, 8])
def test_a_leader_whose_process_has_ended_is_forgotten_once(process: int) -> None:
    group, processes = make_group(3), {3: 7}
    pass_ticks = follow(group, processes)
    processes[3] = process  # nobody listens there, or the next one does already
    for _ in range(3):
        pass_ticks(1)
    assert (group.forgotten, group.campaigns) == (1, 1)


def test_a_leader_whose_process_was_not_known_is_kept() -> None:
    group, processes = make_group(3), {3: 0}
    pass_ticks = follow(group, processes)
    processes[3] = 7
    pass_ticks(1)
    assert group.forgotten == 0


def test_members_campaign_in_turn_until_there_is_a_leader() -> None:
    campaigns: dict[int, list[int]] = {}
    for node in (1, 2):
        group, processes = make_group(3), {1: 5, 2: 6, 3: 7}
        pass_ticks = follow(group, processes, node)
        processes[3] = 0
        campaigns[node] = []
        for tick in range(7):
            before = group.campaigns
            pass_ticks(1)
            group.leader = 0
            campaigns[node] += [tick] * (group.campaigns - before)
        group.leader = 3 - node
        for _ in range(9):
            pass_ticks(1)
        assert group.campaigns == len(campaigns[node])
    assert campaigns == {1: [0, 4], 2: [2, 6]}


def test_the_first_one_is_not_the_same_for_all_groups() -> None:
    first = []
    for number in (0, 1):
        group, processes = make_group(3), {3: 7}
        pass_ticks = follow(group, processes, number=number)
        processes[3] = 0
        pass_ticks(1)
        first.append(group.campaigns)
    assert first == [1, 0]


def test_campaigns_end_with_the_election_timeout() -> None:
    group, processes = make_group(3, GroupOptions(election_ticks=5)), {3: 7}
    pass_ticks = follow(group, processes)
    processes[3] = 0
    for _ in range(20):
        pass_ticks(1)
        group.leader = 0
    assert group.campaigns == 2


@pytest.mark.parametrize(
    ("options", "voters"),
    [
        (GroupOptions(promise_lease=True), MEMBERS),
        (GroupOptions(promise_lease=True, lease_reads=True), MEMBERS),
        (GroupOptions(), frozenset({2, 3})),
    ],
)
def test_who_has_promised_not_to_vote_or_may_not_vote_waits(options: GroupOptions, voters: frozenset[int]) -> None:
    group, processes = make_group(3, options, voters), {3: 7}
    pass_ticks = follow(group, processes)
    processes[3] = 0
    pass_ticks(1)
    assert (group.forgotten, group.campaigns) == (0, 0)
