"""Starts elections without waiting for the timeout when the leader's process has ended.

When a process ends, its connections break and its address refuses new ones until it restarts. Followers see this at
once. They forget the leader, which lets them vote, and campaign one after another in rank order
(`pyraft.host.runtime.ranking`), with lagging members last. The order differs between groups, so leadership spreads over
the survivors. If the leader is in fact alive, the others have heard its heartbeats and reject the pre-vote.

A machine that is powered off or partitioned refuses no connections, so followers wait for the election timeout. A
follower that knows of a higher-ranked voter delays its pre-votes by one more timeout. It still grants votes, so that
any node can win, including the only one with the complete log.

Source: etcd raft MsgForgetLeader.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from pyraft import Role
from pyraft.host.replica.driver import Driver
from pyraft.host.runtime.presence import Presence
from pyraft.host.runtime.ranking import Ranking

_TURN_TICKS: Final = 3
"""Ticks for which one member campaigns before the next takes over. It asks on every tick, because the others ignore it
until they too notice that the leader is gone.
"""


class _Vacancy:
    """A group that lost its leader in `term`. `age` is the number of ticks since then."""

    def __init__(self, term: int) -> None:
        self.term = term
        self.age = 0


class LostLeaders:
    """Decides when a host's groups campaign earlier or later than the core's election timeout."""

    def __init__(self, groups: Mapping[int, Driver], presence: Presence, ranking: Ranking) -> None:
        """Track the open `groups`, given by number."""
        self._groups = groups
        self._presence = presence
        self._ranking = ranking
        self._vacancies: dict[int, _Vacancy] = {}
        self._delays: dict[int, int] = {}
        """By group, the ticks until its delayed pre-votes are sent."""

    def forget(self, number: int) -> None:
        """Forget a group that has quiesced or is about to be closed here."""
        self._vacancies.pop(number, None)
        self._delays.pop(number, None)

    def note_ended(self, id: int) -> None:
        """Start elections in the groups that node `id` led, since its process has ended.

        Groups that use leases are skipped, because their followers have promised not to vote.
        """
        for number, group in self._groups.items():
            if group.leader == id and not group.elections.has_leases:
                group.elections.forget_leader()
                self.begin(number, group)

    def begin(self, number: int, group: Driver) -> None:
        """Let the voters of a group without a leader campaign in turn, from its next tick on."""
        self._vacancies[number] = _Vacancy(group.basic_status().term)

    def is_vacant(self, number: int, group: Driver) -> bool:
        """Return True if a group has lost its leader, and nobody has won a pre-vote since.

        The vacancy ends after one election timeout at the latest.
        """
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
        """Campaign if it is this node's turn, or if it has waited long enough for a higher-ranked voter."""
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
        """Return True if the group's pre-votes should be delayed, because a higher-ranked voter may campaign."""
        group = self._groups.get(number)
        if group is None or group.elections.was_told_to_campaign:
            return False
        better = [id for id in self._ranking.above(group) if not group.replica.is_behind(id)]
        if all(id == group.elections.last_leader or self._presence.is_absent(number, id) for id in better):
            return False
        self._delays.setdefault(number, group.options.election_ticks)
        return True

    def _candidates(self, group: Driver) -> list[int]:
        """Return the voters in campaign order. Other nodes are left out if they are absent or were the last leader."""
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
    """Return True if the group has had no leader and is still applying its log, so the core refuses to campaign."""
    status = group.basic_status()
    return not group.elections.last_leader and status.applied < status.commit


def _campaign(group: Driver) -> None:
    """Campaign, unless this node is not a voter, is suspended or was removed."""
    if group.id in group.members.voters and not (group.life.suspended or group.life.is_removed):
        group.elections.campaign()
