"""Quorum arithmetic for one set of voters, and for both sets of a joint configuration.

A majority of n voters is n // 2 + 1 of them. A joint configuration agrees when both of its halves do. Invariants: any
two majorities of one set share a voter. An empty set agrees to everything, so a joint configuration with an empty half
behaves like the other half alone. Elections, commits and reads all use these functions.

Source: thesis §3.4, §4.3; etcd quorum/majority.go, quorum/joint.go.
"""

from __future__ import annotations

from typing import Final

from pyraft.core.types import NO_LIMIT, u64
from raftpb.enums import NamedInt


class VoteResult(NamedInt):
    """Results of an election (etcd quorum VoteResult)."""

    VotePending = 1
    VoteLost = 2
    VoteWon = 3


VOTE_PENDING: Final = VoteResult.VotePending
VOTE_LOST: Final = VoteResult.VoteLost
VOTE_WON: Final = VoteResult.VoteWon


def majority(count: u64) -> u64:
    """Return the size of a majority of `count` voters."""
    return count // 2 + 1


def majority_index(indexes: list[int]) -> u64:
    """Return the highest index that a majority has reached, given one for each voter. Sorts `indexes` in place.

    Returns NO_LIMIT if there are no voters.
    """
    count: u64 = len(indexes)
    if count == 0:
        return NO_LIMIT
    indexes.sort()
    return indexes[count - majority(count)]


def committed_index(voters: tuple[int, ...], acked: dict[int, int]) -> u64:
    """Return the highest index that a majority of `voters` has acknowledged. A voter missing from `acked` counts as 0.

    `voters` must not name a node twice.
    """
    return majority_index([acked.get(voter, 0) for voter in voters])


def joint_committed_index(incoming: tuple[int, ...], outgoing: tuple[int, ...], acked: dict[int, int]) -> u64:
    """Return the highest index acknowledged by a majority of each half of a joint configuration."""
    first = committed_index(incoming, acked)
    second = committed_index(outgoing, acked)
    return first if first < second else second


def vote_result(voters: tuple[int, ...], votes: dict[int, bool]) -> VoteResult:
    """Return whether an election among `voters` is won, lost or still pending.

    `votes` maps each node to whether it granted its vote. Nodes outside `voters` do not count. With no voters, the
    election is won.
    """
    count: u64 = len(voters)
    if count == 0:
        return VOTE_WON
    granted: u64 = 0
    missing: u64 = 0
    for voter in voters:
        vote = votes.get(voter)
        if vote is None:
            missing += 1
        elif vote:
            granted += 1
    needed = majority(count)
    if granted >= needed:
        return VOTE_WON
    if granted + missing >= needed:
        return VOTE_PENDING
    return VOTE_LOST


def joint_vote_result(incoming: tuple[int, ...], outgoing: tuple[int, ...], votes: dict[int, bool]) -> VoteResult:
    """Return the election result in a joint configuration: lost if either half is lost, won once both are won."""
    first = vote_result(incoming, votes)
    second = vote_result(outgoing, votes)
    if first is second:
        return first
    if first is VOTE_LOST or second is VOTE_LOST:
        return VOTE_LOST
    return VOTE_PENDING
