"""Track all members together: the index that a quorum has, which members are active, and the votes of an election.

`install` always replaces the configuration and every member's Progress together. The same Progress objects are also
kept in lists sorted by id. All iteration uses those lists, so that messages never depend on the order of a dict or set.

Invariants: the ids in `progress` are exactly the members of `config`; `is_learner` is set on exactly its `learners`.

Source: thesis §3.5.3, §4.3; etcd tracker/tracker.go.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, final

from pyraft.core.quorum import VoteResult, joint_vote_result, majority, majority_index
from pyraft.core.tracker.configuration import Configuration
from pyraft.core.tracker.inflights import Inflights
from pyraft.core.tracker.progress import Progress
from pyraft.core.types import u64

_FEW: Final = 7
"""Up to this many peers, walking a list is faster than a dict."""


@final
@dataclass(slots=True)
class TrackerState:
    """The mutable state of a `ProgressTracker`, without its options. `votes` has (node id, granted) pairs."""

    config: Configuration
    progress: tuple[Progress, ...]
    votes: tuple[tuple[int, bool], ...]


@final
class ProgressTracker:
    """Tracks the configuration, each member's Progress and the votes. Every node has one, since any may become leader.

    - `max_inflight`, `max_inflight_bytes`: the limits of each follower's window, in messages and payload bytes.
    - `config`: the current configuration.
    - `progress`, `peers`: every member's Progress, as a dict by id and as a list.
    - `incoming`, `outgoing`: the Progress of the voters in each half. `outgoing` is empty unless joint.
    - `votes`: whether each node that responded in this election granted its vote.

    `progress` and the lists are sorted by id.
    """

    def __init__(self, max_inflight: u64, max_inflight_bytes: u64) -> None:
        self.max_inflight = max_inflight
        self.max_inflight_bytes = max_inflight_bytes
        self.config: Configuration = Configuration()
        self.progress: dict[int, Progress] = {}
        self.peers: list[Progress] = []
        self.incoming: list[Progress] = []
        self.outgoing: list[Progress] = []
        self.votes: dict[int, bool] = {}
        self._voter_ids: tuple[int, ...] = ()

    def export_state(self) -> TrackerState:
        """Return a copy of the state. `pyraft.core.core_state` installs it again."""
        return TrackerState(self.config, tuple([one.clone() for one in self.peers]), tuple(self.votes.items()))

    def install(self, config: Configuration, progress: Mapping[int, Progress]) -> None:
        """Install a configuration and its members' Progress, as returned by `pyraft.core.confchange`.

        `progress` must be sorted by id. Recorded votes are kept, and each counts whenever its sender is a voter.
        """
        self.config = config
        self.progress = dict(progress)
        self.peers = list(self.progress.values())
        self.incoming = [self.progress[voter] for voter in config.voters]
        self.outgoing = [self.progress[voter] for voter in config.voters_outgoing]
        self._voter_ids = config.voter_ids()

    def find(self, id: u64) -> Progress | None:
        """Return the Progress of member `id`, or None if it is not a member."""
        place: u64 = id - 1
        if 0 <= place < len(self.peers) and self.peers[place].id == id:
            return self.peers[place]  # fast path for the common ids 1, 2, 3...: takes half the time
        if len(self.peers) > _FEW:
            return self.progress.get(id)
        for peer in self.peers:
            if peer.id == id:
                return peer
        return None

    def new_inflights(self) -> Inflights:
        """An empty window with this tracker's limits."""
        return Inflights(self.max_inflight, self.max_inflight_bytes)

    def is_singleton(self) -> bool:
        """Return True if there is exactly one voter and the configuration is not joint."""
        return len(self.incoming) == 1 and not self.outgoing

    def voter_ids(self) -> tuple[int, ...]:
        """Return the sorted ids of all voters, incoming and outgoing."""
        return self._voter_ids

    def committed_index(self) -> u64:
        """Return the highest index that a quorum has acknowledged (in both halves, if joint). NO_LIMIT without
        voters.
        """
        index = majority_index([voter.match for voter in self.incoming])
        if self.outgoing:
            other = majority_index([voter.match for voter in self.outgoing])
            if other < index:
                return other
        return index

    def quorum_reaches(self, index: u64) -> bool:
        """Return whether `committed_index() >= index`. This is faster in the usual case, where the answer is no."""
        return _majority_reaches(self.incoming, index) and _majority_reaches(self.outgoing, index)

    def quorum_active(self) -> bool:
        """Return True if a quorum (in both halves, if joint) has responded since the last quorum check."""
        return _majority_active(self.incoming) and _majority_active(self.outgoing)

    def reset_votes(self) -> None:
        """Clear the recorded votes, for a new election."""
        self.votes = {}

    def record_vote(self, id: u64, granted: bool) -> None:
        """Record whether node `id` granted its vote. Only its first response in an election counts."""
        self.votes.setdefault(id, granted)

    def tally_votes(self) -> VoteResult:
        """Return the result of the election so far."""
        return joint_vote_result(self.config.voters, self.config.voters_outgoing, self.votes)

    def count_votes(self) -> tuple[int, int]:
        """Return the numbers of granted and rejected votes, for logging. They do not decide a joint election."""
        granted = 0
        rejected = 0
        for voter in self._voter_ids:
            vote = self.votes.get(voter)
            if vote is None:
                continue
            if vote:
                granted += 1
            else:
                rejected += 1
        return (granted, rejected)


def _majority_reaches(voters: list[Progress], index: u64) -> bool:
    count: u64 = len(voters)
    missing: u64 = 0
    for voter in voters:
        if voter.match < index:
            missing += 1
    return missing <= count - majority(count) or count == 0


def _majority_active(voters: list[Progress]) -> bool:
    count: u64 = len(voters)
    if count == 0:
        return True
    active: u64 = 0
    for voter in voters:
        if voter.recent_active:
            active += 1
    return active >= majority(count)
