"""LostLeaders: elections that do not wait for a timeout, because the leader's process has ended.

When a process ends, its connections break, and nobody listens at its address until another process does. Followers see
this at once. So they forget the leader, which lets them vote, and campaign one after the other. If the leader still
runs, a mistake does no harm: the others have heard its heartbeats, and refuse the pre-vote.

A machine that has no power, or is cut off, refuses no connection. Then followers wait for the election timeout.

Source: etcd raft MsgForgetLeader.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from pyraft.host.replica.driver import Driver

_TURN_TICKS: Final = 2
"""Ticks between the campaigns of two members: they neither notice it nor tick at the same moment."""


@dataclass(slots=True)
class _Vacancy:
    """A group without a leader: the ticks since its process ended, and those at which this node campaigns next."""

    campaigns_at: int
    turns: int
    """The members that campaign one after the other."""
    age: int = 0


class LostLeaders:
    """Looks after the leaders of the groups of one host."""

    def __init__(self, node: int, process_of: Callable[[int], int]) -> None:
        """Take part in elections as `node`. `process_of` returns the number of the process that runs as another node;
        0 if none does, or none is known.
        """
        self._node = node
        self._process_of = process_of
        self._leaders: dict[int, tuple[int, int]] = {}
        """The leader of each group that this node follows, and its process."""
        self._vacancies: dict[int, _Vacancy] = {}

    def on_ticks(self, ticks: int, groups: Mapping[int, Driver]) -> None:
        """Time passed: look at the leaders of `groups`, the open groups by number."""
        before, self._leaders = self._leaders, {}
        vacancies, self._vacancies = self._vacancies, {}
        for number, group in groups.items():
            leader = group.leader
            if leader not in (0, self._node):
                process = self._process_of(leader)
                self._leaders[number] = (leader, process)
                known = before.get(number)
                if known is not None and known[0] == leader and known[1] not in (0, process):
                    self._forget(number, group)
            elif leader == 0 and (vacancy := vacancies.get(number)) is not None:
                vacancy.age += ticks
                if vacancy.age < group.options.election_ticks:
                    self._vacancies[number] = vacancy
                    self._campaign(group, vacancy)

    def _forget(self, number: int, group: Driver) -> None:
        """Go on without the leader, unless followers promise not to vote for a while."""
        options, voters = group.options, sorted(group.members.voters - {group.leader})
        if options.lease_reads or options.promise_lease or self._node not in voters:
            return
        place = (voters.index(self._node) + number) % len(voters)  # so that one node does not get all groups
        vacancy = self._vacancies[number] = _Vacancy(place * _TURN_TICKS, len(voters))
        group.forget_leader()
        self._campaign(group, vacancy)

    def _campaign(self, group: Driver, vacancy: _Vacancy) -> None:
        """Campaign if it is this node's turn."""
        if vacancy.age >= vacancy.campaigns_at:
            vacancy.campaigns_at += _TURN_TICKS * vacancy.turns
            group.campaign()
