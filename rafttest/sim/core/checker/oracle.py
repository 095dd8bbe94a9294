"""Oracle: a second implementation of quorums and membership changes, written from their definitions and not for speed.

It shares no code with the core, so that the same mistake would have to be made twice.

Source: thesis §4.1, §4.3.
"""

from __future__ import annotations

from collections.abc import Sequence

from raftpb.confchange import ConfChangeV2
from raftpb.enums import ADD_LEARNER_NODE, ADD_NODE, REMOVE_NODE, TRANSITION_AUTO, TRANSITION_JOINT_EXPLICIT
from raftpb.message import ConfState


def is_quorum(conf: ConfState, members: Sequence[int]) -> bool:
    """Return True if `members` includes a majority of each voter set. Learners and non-members do not count."""
    halves = [half for half in (conf.voters, conf.voters_outgoing) if half]
    return bool(halves) and all(2 * sum(one in members for one in half) > len(half) for half in halves)


def members_of(conf: ConfState) -> list[int]:
    """Return the sorted IDs of all members, including learners."""
    return sorted({*conf.voters, *conf.voters_outgoing, *conf.learners, *conf.learners_next})


def is_voter(conf: ConfState, id: int) -> bool:
    """Return True if `id` is an incoming or outgoing voter."""
    return id in conf.voters or id in conf.voters_outgoing


def is_sound(conf: ConfState) -> bool:
    """Return True if `conf` has a voter, no learner is also a voter, and all `learners_next` are outgoing voters."""
    voters = {*conf.voters, *conf.voters_outgoing}
    return bool(conf.voters) and not voters & {*conf.learners} and {*conf.learners_next} <= {*conf.voters_outgoing}


def quorums_meet(one: ConfState, other: ConfState) -> bool:
    """True if every quorum of one configuration shares a member with every quorum of the other.

    That holds if the nodes outside a quorum of `one` never form a quorum of `other`.
    """
    ids = sorted({*one.voters, *one.voters_outgoing, *other.voters, *other.voters_outgoing})
    for chosen in range(1 << len(ids)):
        inside = [id for at, id in enumerate(ids) if chosen >> at & 1]
        if is_quorum(one, inside) and is_quorum(other, [id for id in ids if id not in inside]):
            return False
    return True


def change(conf: ConfState, asked: ConfChangeV2) -> ConfState | None:
    """Return `conf` with the change `asked` applied, or None if the change is invalid."""
    joint = bool(conf.voters_outgoing)
    if not asked.changes and asked.transition is TRANSITION_AUTO:
        return _leave(conf) if joint else None
    enters = asked.transition is not TRANSITION_AUTO or len(asked.changes) > 1
    if joint:
        return None
    voters, learners, next_learners = {*conf.voters}, {*conf.learners}, set[int]()
    outgoing = {*conf.voters} if enters else set[int]()
    for one in asked.changes:
        id = one.node_id
        if id == 0:
            continue
        if one.type is ADD_NODE:
            voters.add(id)
            learners.discard(id)
            next_learners.discard(id)
        elif one.type is REMOVE_NODE:
            voters.discard(id)
            learners.discard(id)
            next_learners.discard(id)
        elif one.type is ADD_LEARNER_NODE and id not in learners:
            voters.discard(id)
            (next_learners if id in outgoing else learners).add(id)
    if not voters or (not enters and len(voters ^ {*conf.voters}) > 1):
        return None
    auto_leave = enters and asked.transition is not TRANSITION_JOINT_EXPLICIT
    return _conf(voters, learners, outgoing, next_learners, auto_leave)


def _leave(conf: ConfState) -> ConfState:
    return _conf({*conf.voters}, {*conf.learners, *conf.learners_next}, set(), set(), False)


def _conf(voters: set[int], learners: set[int], outgoing: set[int], later: set[int], auto_leave: bool) -> ConfState:
    return ConfState(
        tuple(sorted(voters)),
        tuple(sorted(learners)),
        tuple(sorted(outgoing)),
        tuple(sorted(later)),
        auto_leave,
    )
