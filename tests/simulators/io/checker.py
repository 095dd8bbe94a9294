"""Checker: the invariants that compare nodes with each other, and with their own past."""

from __future__ import annotations

from collections.abc import Iterable

from raftpb import ConfState, HardState, Message, MessageType
from rafttest.seeds.violation import Violation, demand

from .state import State


class Checker:
    """The first node that reaches an index defines what belongs there. Every method raises Violation."""

    def __init__(self, founders: int) -> None:
        self.newest = State()
        """The state of the node that has applied most."""
        self.conf_state = ConfState()
        """The configuration that belongs to `newest`."""
        self.acknowledged: set[int] = set()
        self._initial_members = founders
        self._history: dict[int, tuple[int, list[list[int]]]] = {}
        self._votes: dict[int, tuple[int, int]] = {}
        """By node, the term and the candidate of the last vote that it has sent."""
        self._leaders: dict[int, int] = {}
        self._seen = 0
        """The highest index that a client knows of, from an acknowledgement or a read."""
        self._seen_before: dict[int, int] = {}
        """By the tag of a read, `_seen` when it began."""

    def reached(self, id: int, state: State, conf_state: ConfState) -> None:
        """Check a state that node `id` has applied, restored or started with."""
        roles = (conf_state.voters, conf_state.learners, conf_state.voters_outgoing, conf_state.learners_next)
        # After `bootstrap` a founder has all founders at once, while other nodes get one with each entry.
        found = (state.digest, [sorted(ids) for ids in roles] if state.index >= self._initial_members else [])
        expected = self._history.setdefault(state.index, found)
        if found != expected:
            raise Violation("equal-states", f"node {id} has {found} at index {state.index}; another had {expected}")
        if state.index > self.newest.index:
            self.newest = state
            self.conf_state = conf_state

    def acknowledged_write(self, tag: int, index: int) -> None:
        self.acknowledged.add(tag)
        self._seen = max(self._seen, index)

    def began_read(self, tag: int) -> None:
        self._seen_before[tag] = self._seen

    def answered_read(self, id: int, tag: int, state: State) -> None:
        """Check the state that a read returns. Its index is enough, since `reached` has checked the contents."""
        least = self._seen_before.pop(tag)
        detail = f"node {id} answers read {tag} at index {state.index}; a client had seen {least} before it began"
        demand(state.index >= least, "linearizable-reads", detail)
        self._seen = max(self._seen, state.index)

    def sent(self, id: int, messages: Iterable[Message]) -> None:
        """Check the votes and the claims to lead that node `id` sends."""
        for m in messages:
            if m.type is MessageType.MsgVote:
                self._voted(id, m.term, id)
            elif m.type is MessageType.MsgVoteResp and not m.reject:
                self._voted(id, m.term, m.to)
            elif m.type is MessageType.MsgHeartbeat:
                leader = self._leaders.setdefault(m.term, id)
                demand(leader == id, "one-leader", f"nodes {leader} and {id} lead in term {m.term}")

    def _voted(self, id: int, term: int, candidate: int) -> None:
        last_term, last_candidate = self._votes.get(id, (0, 0))
        if term == last_term:
            demand(candidate == last_candidate, "votes", f"node {id} has voted twice in term {term}")
        elif term > last_term:
            self._votes[id] = (term, candidate)

    def restarted(self, id: int, hard_state: HardState) -> None:
        """Check that node `id` starts with the last vote that it has sent, or in a later term."""
        term, candidate = self._votes.get(id, (0, 0))
        remembers = not term or hard_state.term > term or (hard_state.term, hard_state.vote) == (term, candidate)
        demand(remembers, "votes", f"node {id} voted for {candidate} in term {term}, and starts with {hard_state}")

    def ended(self, id: int, state: State) -> None:
        """Check the last state of member `id`."""
        lost = sorted(self.acknowledged - set(state.tags))
        demand(not lost, "acknowledged-writes", f"node {id} lacks {len(lost)} writes, beginning with {lost[:5]}")
