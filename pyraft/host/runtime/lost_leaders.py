"""LostLeaders: elections that do not wait for a timeout, because the leader's process has ended.

When a process ends, its connections break, and nobody listens at its address until another process does. Followers see
this at once. So they forget the leader, which lets them vote, and campaign one after the other, in the order of their
rank (`pyraft.host.runtime.ranking`). That order differs from group to group, so the groups spread over the survivors.
Those that say that they are behind come last.
If the leader still runs, a mistake does no harm: the others have heard its heartbeats, and refuse the pre-vote.

A machine that has no power, or is cut off, refuses no connection. Then followers wait for the election timeout. One
with a better voter to wait for sends its pre-votes one more timeout later. It grants votes all the same: a node that
alone has the whole log must be able to win, and nobody may be kept from winning.

Source: etcd raft MsgForgetLeader.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from pyraft import Role
from pyraft.host.replica.driver import Driver
from pyraft.host.runtime.presence import Presence
from pyraft.host.runtime.ranking import Ranking

_TURN_TICKS: Final = 3
"""Ticks for which one member campaigns before the next does. It asks at each of them: the others may notice later that
the leader has gone, and ignore it until then."""


@dataclass(slots=True)
class _Vacancy:
    """A group without a leader in `term`, and the ticks that it has got since."""

    term: int
    age: int = 0


class LostLeaders:
    """Decides when the groups of one host campaign, where that is not the core's timeout."""

    def __init__(self, groups: Mapping[int, Driver], presence: Presence, ranking: Ranking) -> None:
        """Look for open groups in `groups`, by number."""
        self._groups = groups
        self._presence = presence
        self._ranking = ranking
        self._vacancies: dict[int, _Vacancy] = {}
        self._delays: dict[int, int] = {}
        """By group, the ticks until it sends the pre-votes that were held back."""

    def forget(self, number: int) -> None:
        """Forget a group that is about to be closed here."""
        self._vacancies.pop(number, None)
        self._delays.pop(number, None)

    def note_ended(self, id: int) -> None:
        """Go on without the process of node `id` in all groups that it led, unless followers promise not to vote."""
        for number, group in self._groups.items():
            if group.leader == id and not group.elections.has_leases:
                group.elections.forget_leader()
                self.begin(number, group)

    def begin(self, number: int, group: Driver) -> None:
        """Let the voters of a group without a leader campaign in turn, from its next tick on."""
        self._vacancies[number] = _Vacancy(group.basic_status().term)

    def is_vacant(self, number: int, group: Driver) -> bool:
        """Return True if a group has lost its leader, and nobody has won a pre-vote since."""
        vacancy = self._vacancies.get(number)
        if vacancy is None:
            return False
        status = group.basic_status()
        if status.soft_state.leader or status.term != vacancy.term or vacancy.age >= group.options.election_ticks:
            del self._vacancies[number]
        return number in self._vacancies

    def first(self, group: Driver) -> int:
        """Return the node that campaigns first; 0 if no voter is known."""
        return next(iter(self._candidates(group)), 0)

    def after_tick(self, number: int, group: Driver) -> None:
        """Campaign if it is this node's turn, or if it has waited long enough for a better voter."""
        if self.is_vacant(number, group) and not _is_starting(group):
            vacancy, candidates = self._vacancies[number], self._candidates(group)
            if candidates and candidates[vacancy.age // _TURN_TICKS % len(candidates)] == group.id:
                _campaign(group)
            vacancy.age += 1
        elif _is_sole_voter_without_leader(group) and not _is_starting(group):
            _campaign(group)  # no other node can lead, so there is nobody to wait for
        if number in self._delays:
            self._delays[number] -= 1
            if group.basic_status().soft_state.role is not Role.StatePreCandidate:
                del self._delays[number]
            elif self._delays[number] <= 0:
                del self._delays[number]
                _campaign(group)

    def holds_back(self, number: int) -> bool:
        """Return True if a pre-vote of a group is not to be sent now, because a better voter may campaign."""
        group = self._groups.get(number)
        if group is None or group.elections.was_told_to_campaign:
            return False
        better = [id for id in self._ranking.above(group) if not group.replica.is_behind(id)]
        if all(id == group.elections.last_leader or self._presence.is_absent(number, id) for id in better):
            return False
        self._delays.setdefault(number, group.options.election_ticks)
        return True

    def _candidates(self, group: Driver) -> list[int]:
        """Return the voters that may be there, the best one first."""
        order, is_absent = sorted(self._ranking.order(group), key=group.replica.is_behind), self._presence.is_absent
        return [
            id
            for id in order
            if id == group.id or not (id == group.elections.last_leader or is_absent(group.group, id))
        ]


def _is_sole_voter_without_leader(group: Driver) -> bool:
    """Return True if this node is the only voter, and has not campaigned since it started."""
    if group.leader or group.elections.last_leader or group.members.voters != {group.id}:
        return False
    if group.elections.has_leases:  # it may have promised an earlier leader not to vote yet
        return False
    return group.basic_status().soft_state.role is Role.StateFollower


def _is_starting(group: Driver) -> bool:
    """Return True if a group that has had no leader yet still applies its founding, or its log: the core refuses."""
    status = group.basic_status()
    return not group.elections.last_leader and status.applied < status.commit


def _campaign(group: Driver) -> None:
    """Campaign, unless this node is no voter, or must not elect itself."""
    if group.id in group.members.voters and not (group.life.suspended or group.life.is_removed):
        group.elections.campaign()
