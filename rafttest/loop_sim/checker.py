"""Checker: the invariants that compare the nodes with each other, and each node with its own past.

The first node that reaches an index defines what belongs there.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from raftpb import ConfState, Entry, Message, MessageType
from rafttest.loop_sim.blame import line_of_call
from rafttest.loop_sim.report import Report
from rafttest.loop_sim.states import differing_attribute, first_difference, without_attributes


class Stored(NamedTuple):
    """What a node's storage would still hold after a power loss."""

    term: int
    vote: int
    last_index: int


class Checker:
    """Checks the invariants. `size` is the initial member count; `knows_applied` is whether `Program.applied` is
    defined.
    """

    def __init__(self, report: Report, size: int, *, knows_applied: bool) -> None:
        self.index = 0
        """The highest index that any node has applied."""
        self.members = list(range(1, size + 1))
        """The voters and learners at the highest applied index."""
        self._report = report
        self._size = size
        self._knows_applied = knows_applied
        self._entries: dict[int, tuple[int, Entry]] = {}
        self._configurations: dict[int, tuple[int, str]] = {}
        self._states: dict[int, tuple[str, Any]] = {}
        self._leaders: dict[int, int] = {}
        self._votes: dict[int, tuple[int, int]] = {}
        """For each node: the term and candidate of the last vote it granted."""

    # -- what the nodes apply

    def check_entries(self, node: int, entries: Sequence[Entry]) -> None:
        """Check entries that `node` has applied."""
        for entry in entries:
            other, known = self._entries.setdefault(entry.index, (node, entry))
            if known != entry:
                who = "before its restart it" if other == node else f"node {other}"
                sentence = (
                    f"Node {node} applies an entry of term {entry.term} at index {entry.index}, but {who} has "
                    f"applied a different one there, of term {known.term}. A storage has lost or changed what it saved."
                )
                self._report.fail("equal-logs", sentence, node)

    def check_applied(self, node: int, index: int, conf_state: ConfState, stored: Stored) -> None:
        """Check the disk and the members of a node that has applied all entries up to `index`."""
        if stored.last_index < index:
            sentence = (
                f"Node {node} has called advance() for entry {index}, but its log is synced only up to entry "
                f"{stored.last_index}. Save each Ready, and sync it if must_sync is true, before you call advance()."
            )
            self._report.fail("saved-first", sentence, node)
        if index < self._size:  # `bootstrap` adds all members at once, but a replay adds one with each entry.
            return
        configuration = _describe(conf_state)
        other, known = self._configurations.setdefault(index, (node, configuration))
        if known != configuration:
            who = "before its restart it" if other == node else f"node {other}"
            sentence = (
                f"At index {index}, node {node} has {configuration}, but {who} had {known}. Every node must "
                "bootstrap with the same list, and make the same calls of apply_conf_change."
            )
            self._report.fail("equal-members", sentence, node)
        if index > self.index:
            self.index = index
            self.members = sorted({*conf_state.voters, *conf_state.voters_outgoing, *conf_state.learners})
            if conf_state.learners:
                self._report.count("entries applied with a learner")

    def check_state(self, node: int, index: int, state: Any, origin: str) -> None:
        """Check that a state copy equals earlier ones at `index`. `origin` names the node's last restored snapshot, if
        any.
        """
        owner = f"node {node}{origin}"
        if index not in self._states:
            self._states[index] = (owner, state)
            return
        self._report.count("states compared")
        other, known = self._states[index]
        if known == state:
            return
        contents = without_attributes(state), without_attributes(known)
        if contents[0] == contents[1]:
            self._report.note_unchecked(
                f"The nodes differ in {differing_attribute(state, known)}, but collections are compared by their items "
                "alone. If that attribute is replicated, return it from Program.state. If not, return only the items."
            )
            return
        path, here, there = first_difference(*contents)
        sentence = (
            f"At index {index}, {path} is {here} on {owner}, but was {there} on {other}. The state must depend only on "
            "the applied entries, and a snapshot must be a complete copy of it."
        )
        if not self._knows_applied:
            sentence += " If you apply entries after advance(), define Program.applied(node)."
        self._report.fail("equal-states", sentence, node)

    # -- what the nodes promise

    def check_leader(self, node: int, term: int) -> None:
        """Check that `node` is the only leader of `term`."""
        if term not in self._leaders:
            self._report.count("elections")
        other = self._leaders.setdefault(term, node)
        if other != node:
            sentence = f"Nodes {other} and {node} both lead in term {term}. A node has lost its vote or its members."
            self._report.fail("one-leader", sentence, node)

    def check_promise(self, node: int, m: Message, stored: Stored) -> None:
        """Check that the vote or append acknowledgement that `node` is sending is already durable."""
        if m.type is MessageType.MsgVoteResp:
            promise, is_stored = f"grants its vote in term {m.term}", stored.vote == m.to
            self._check_vote(node, m.term, m.to)
        else:
            promise, is_stored = f"acknowledges entry {m.index}", stored.last_index >= m.index
        if stored.term < m.term or (stored.term == m.term and not is_stored):
            sentence = (
                f"Node {node} {promise}{line_of_call()} before that is synced to disk. Save each Ready, and sync it "
                "if must_sync is true, before you send its messages."
            )
            self._report.fail("saved-first", sentence, node)

    def _check_vote(self, node: int, term: int, candidate: int) -> None:
        last_term, last_candidate = self._votes.get(node, (0, 0))
        if term > last_term:
            self._votes[node] = (term, candidate)
        elif term == last_term and candidate != last_candidate:
            self._report.fail("votes", f"Node {node} votes for two candidates in term {term}.", node)

    def check_restart(self, node: int, stored: Stored) -> None:
        """Check that a node starts with the last vote that it has granted, or in a later term."""
        term, candidate = self._votes.get(node, (0, 0))
        if stored.term < term or (term and stored.term == term and stored.vote != candidate):
            sentence = (
                f"Node {node} voted for node {candidate} in term {term}, but restarts{line_of_call()} without that "
                "vote. Its storage must keep the hard state on disk."
            )
            self._report.fail("votes", sentence, node)


def is_promise(m: Message) -> bool:
    """Return True if `m` grants a vote or acknowledges entries, and so must be durable before it is sent."""
    return not m.reject and (m.type is MessageType.MsgVoteResp or (m.type is MessageType.MsgAppResp and m.index > 0))


def _describe(conf_state: ConfState) -> str:
    others = {
        "learners": conf_state.learners,
        "outgoing voters": conf_state.voters_outgoing,
        "future learners": conf_state.learners_next,
    }
    parts = [f"the {name} {sorted(ids)}" for name, ids in others.items() if ids]
    return " and ".join([f"the voters {sorted(conf_state.voters)}", *parts])
