"""Steps: how a leader brings its group to the members of a goal.

    1. New members join as learners, which no quorum waits for.
    2. Those who shall vote catch up.
    3. One change, joint if several voters change, leads to the goal. A leader that is not among the voters of the goal
       hands leadership over first, however long it takes: its log may be longer than that of the voters who stay, and
       they could not elect one of them before they know of the change. If nobody of them votes yet, the new voters join
       before the old ones leave.

Learners that are to leave wait neither for 2 nor for the hand-over, which may never end.

`next_step` is a function of the members and of what the leader sees of them; it decides nothing that the log does not
check again.

Source: thesis §4.2.1, §4.2.2, §4.3; braft change_peer.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from pyraft import Progress, ProgressState, Status
from pyraft.host.membership import Context, Members, list_ids
from pyraft.host.replica.leading.transfers import best_voter
from pyraft.host.snapshots.policy import needed_from as needed_from  # noqa: PLC0414 - release 0.2 has it here
from raftpb import ConfChangeSingle, ConfChangeType, ConfChangeV2

logger = logging.getLogger("pyraft.host.steps")

_LONG: Final = 60
"""Election timeouts without a step; then the log says what the goal waits for."""
_CATCH_UP: Final = 4
"""Election timeouts within which an heir has to get what was committed, before leadership is transferred to it."""
_ADD = ConfChangeType.ConfChangeAddNode
_ADD_LEARNER = ConfChangeType.ConfChangeAddLearnerNode
_REMOVE = ConfChangeType.ConfChangeRemoveNode

Step = tuple[tuple[ConfChangeType, int], ...]


@dataclass(frozen=True, slots=True)
class Transfer:
    """Leadership is to go to one of `heirs` first."""

    heirs: frozenset[int]


@dataclass(frozen=True, slots=True)
class Wait:
    """Nothing can be done before these learners have caught up."""

    learners: frozenset[int]


def next_step(members: Members, leader: int, caught_up: frozenset[int]) -> Step | Transfer | Wait | None:
    """Return what `leader` does next for the goal of `members`; None if there is no goal, or a step is under way.

    `caught_up`: the learners that may become voters.
    """
    goal = members.goal
    if goal is None or members.is_joint:
        return None
    voters, everybody = members.voters, members.ids
    if new := (goal.voters | goal.learners) - everybody:
        return tuple((_ADD_LEARNER, id) for id in sorted(new))
    unwanted_learners = tuple((_REMOVE, id) for id in sorted(members.learners - goal.voters - goal.learners))
    if waiting := goal.voters - voters - caught_up:
        return unwanted_learners or Wait(waiting)
    joining = tuple((_ADD, id) for id in sorted(goal.voters - voters))
    leaving = (
        *((_ADD_LEARNER, id) for id in sorted(goal.learners & voters)),
        *((_REMOVE, id) for id in sorted(everybody - goal.voters - goal.learners)),
    )
    if leader not in goal.voters:
        if heirs := goal.voters & voters:
            return unwanted_learners or Transfer(heirs)
        return joining
    return (*joining, *leaving)


def awaited(members: Members, leader: int) -> str:
    """Return what the change in progress waits for, as far as any member can tell."""
    goal = members.goal
    if goal is not None and (joining := goal.voters - members.voters):
        return f"node {list_ids(joining)} to catch up, or for a quorum. Removing a new node gives its change up"
    if goal is not None and leader and leader not in goal.voters:
        return f"node {leader} to transfer its leadership to node {list_ids(goal.voters)}"
    return f"a quorum of the nodes {list_ids(members.voters)}"


@dataclass(frozen=True, slots=True)
class Heir:
    """The voter to hand the leadership to, and the ticks for which that is to be tried."""

    id: int
    ticks: int


class _Heirs:
    """Whom a leader that leaves can hand over to. No proposal is taken meanwhile, so the heir has to keep up."""

    def __init__(self, margin: int, timeout: int) -> None:
        self._margin = margin
        self._timeout = timeout
        self._committed: int | None = None
        """The index that an heir has to reach, since `_age` ticks."""
        self._age = 0

    def choose(self, heirs: frozenset[int], status: Status, ticks: int) -> Heir | None:
        """Return one that has reached what was committed a while ago, if there is any."""
        self._age += ticks
        if self._committed is None or self._age > _CATCH_UP * self._timeout:
            self._committed, self._age = status.commit, 0
        near = [
            id for id, one in status.progress.items() if id in heirs and one.match + self._margin >= self._committed
        ]
        if (heir := best_voter(near, status.progress)) is None:
            return None
        self._committed = None
        return Heir(heir, 3 * self._age)  # for the rest of the log, its term, and the votes


class Steps:
    """The leader's part in membership changes: to be asked at each tick."""

    def __init__(
        self, node: int, margin: int, retry_ticks: int, name: str, is_behind: Callable[[int], bool] = lambda _: False
    ) -> None:
        """Let a learner become a voter when it lags by `margin` entries or fewer. Take what was proposed for lost after
        `retry_ticks`. `name`: of the group. `is_behind` tells whether a member says that it is.
        """
        self._is_behind = is_behind
        self._node = node
        self._margin = margin
        self._retry_ticks = retry_ticks
        self._proposed = 0
        """The version of the members that the last proposed change follows."""
        self._since = 0
        """Ticks since then."""
        self._committed_before: int | None = None
        self._goal = 0
        self._waited = 0
        self._heirs: _Heirs | None = None
        self._name = name
        self._version = 0
        self._stood = 0
        """Ticks since the members have changed to `_version`."""

    def stop(self) -> None:
        """Forget what was begun: this node does not lead, or there is no goal."""
        self._committed_before = None
        self._goal = 0
        self._proposed = 0
        self._version = 0

    def next(self, members: Members, status: Status, ticks: int) -> ConfChangeV2 | Heir | str | None:
        """Return what is to be done now, `ticks` after the last call: a membership change to propose, the voter
        to hand leadership to, or the reason why the goal is to be given up.
        """
        goal = members.goal
        if goal is None:
            self.stop()
            return None
        if self._goal != members.goal_number:
            self._goal, self._waited = members.goal_number, 0
            self._committed_before = self._heirs = None
            self._proposed = 0
        committed_before, self._committed_before = self._committed_before, status.commit
        caught_up = frozenset(
            id
            for id, one in status.progress.items()
            if committed_before is not None and self._is_near(one, committed_before)
        )
        step = next_step(members, self._node, caught_up)
        self._log_standstill(members.version, step, ticks)
        if isinstance(step, Wait):
            self._waited += ticks
            if 0 < goal.patience < self._waited:
                self._waited = 0
                end = "it stays a learner, to be changed or removed"
                return f"{list_ids(step.learners)} did not catch up within {goal.patience} ticks; {end}"
            return None
        if isinstance(step, Transfer):
            self._heirs = self._heirs or _Heirs(self._margin, self._retry_ticks)
            fit = frozenset(id for id in step.heirs if not self._is_behind(id))
            return self._heirs.choose(step.heirs if self._is_behind(self._node) else fit, status, ticks)
        self._since += ticks
        if not step or (self._proposed == members.version and self._since < self._retry_ticks):
            return None
        self._proposed, self._since = members.version, 0
        changes = tuple(ConfChangeSingle(type, id) for type, id in step)
        return ConfChangeV2(changes, context=Context(members.version).encode())

    def _log_standstill(self, version: int, step: Step | Transfer | Wait | None, ticks: int) -> None:
        """Log once why the members have not changed for long."""
        if version != self._version:
            self._version, self._stood = version, 0
        limit = _LONG * self._retry_ticks
        before, self._stood = self._stood, self._stood + ticks
        if not before < limit <= self._stood:
            return
        reason = "what was proposed is not committed"
        if isinstance(step, Wait):
            reason = (
                f"node {list_ids(step.learners)} has not caught up; start it and open the group there, or remove it"
            )
        elif isinstance(step, Transfer):
            reason = f"this leader is to leave, and cannot transfer its leadership to node {list_ids(step.heirs)}"
        logger.warning("group %s: a membership change is not finished yet: %s", self._name, reason)

    def _is_near(self, one: Progress, committed: int) -> bool:
        return one.recent_active and one.state is ProgressState.StateReplicate and one.match + self._margin >= committed
