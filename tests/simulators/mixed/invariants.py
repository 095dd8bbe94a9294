"""The invariants that must hold after each event in a mixed group, for the nodes of both libraries.

one leader      a term has at most one leader
log matching    entries with the same index and term are identical, and so are all entries before them
completeness    a leader's log holds every entry that was committed in an earlier term
state machines  all nodes apply the same entries in order and never replace them; equal indexes have equal states
promises        term and commit index never decrease, in a process or on disk; a vote never changes within a term
membership      a change leads to the same, correct configuration on every node
reads           a read index is at least the commit index that was known when the read was requested
health          no node panics, suspects a lost log, or refuses a message of the other library
liveness        without faults: one leader, a write commits, reads are answered, all states are equal (`run`)
"""

from __future__ import annotations

import hashlib
from typing import Final

from raftpb.codec import decode_change
from raftpb.enums import ENTRY_NORMAL
from raftpb.errors import reduce_error
from raftpb.message import ConfState, Entry, HardState, Snapshot
from rafttest.sim.core.checker import oracle
from tests.simulators.mixed.peer import LEADER, Answer

DELIVERED: Final = (
    "dropped: ",
    "peer not found: ",
    "raft proposal dropped",
    "raft: cannot step as peer not found",
)
"""Prefixes of the errors that delivering a message may cause in a healthy group: a forwarded proposal is dropped, or a
response comes from a node that the receiver does not know as a member.
"""
CALLED: Final = (*DELIVERED, "CampaignRefusal.", "TransferRefusal.")
"""Prefixes of the errors that an API call may return in a healthy group."""

Content = tuple[int, int, bytes]


class ViolationError(Exception):
    """An invariant was violated. `invariant` is the invariant's name."""

    def __init__(self, invariant: str, text: str) -> None:
        super().__init__(f"{invariant}: {text}")
        self.invariant = invariant

    __reduce__ = reduce_error


class GroupHistory:
    """The checker's record of one node. A crash resets `applied` and the applied state to the node's snapshot."""

    def __init__(self, snapshot: Snapshot | None, answers_once: bool) -> None:
        self.answers_once = answers_once
        self.terms: dict[int, int] = {}
        self.state = HardState()
        self.term = 0
        self.commit = 0
        self.base = Snapshot() if snapshot is None else snapshot
        self.begin()

    def begin(self) -> None:
        """Reset the volatile state for a process start: the application restarts from the snapshot."""
        metadata = self.base.metadata
        self.term, self.commit = self.state.term, 0
        self.applied, self.digest, self.conf = metadata.index, self.base.data, metadata.conf_state

    def install(self, snapshot: Snapshot) -> None:
        """Record that a snapshot has replaced the node's stored log, and its application state if that was older."""
        self.base = snapshot
        self.terms = {}
        metadata = snapshot.metadata
        if metadata.index > self.applied:
            self.applied, self.digest, self.conf = metadata.index, snapshot.data, metadata.conf_state


class Checker:
    """Checks every answer of every node against the invariants."""

    def __init__(self, start: Snapshot) -> None:
        self.records: dict[int, GroupHistory] = {}
        self.leaders: dict[int, int] = {}
        self.contents: dict[tuple[int, int], tuple[Content, int]] = {}
        self.truth: dict[int, Content] = {}
        """Committed entries, by index."""
        self.committed_in: dict[int, int] = {}
        """For each index, the term of the node that first applied it. The entry was committed in that term or
        earlier.
        """
        self.complete: set[int] = set()
        """Terms whose leader has already been checked for leader completeness."""
        base = start.metadata
        self.states: dict[int, tuple[int, bytes]] = {base.index: (base.term, start.data)}
        """For each applied index: the entry's term and the digest of the application state."""
        self.confs: dict[int, ConfState] = {base.index: base.conf_state}
        self.conf = base.conf_state
        self.highest = base.index
        """Highest index that any node has known to be committed."""
        self.asked: dict[bytes, tuple[int, int]] = {}
        self.reads = 0

    def join(self, id: int, snapshot: Snapshot | None, answers_once: bool) -> None:
        """Add node `id`, whose disk is empty or holds `snapshot`.

        `answers_once` means that the node answers each read once, and never one from before a restart. etcd/raft also
        answers duplicates.
        """
        self.records[id] = GroupHistory(snapshot, answers_once)

    def asks(self, id: int, context: bytes) -> None:
        """Record a read request at node `id`, together with the highest commit index so far."""
        self.asked[context] = (id, self.highest)

    def crashed(self, id: int) -> None:
        """Record that node `id` has crashed and lost its volatile state."""
        self.records[id].begin()
        self.asked = {context: one for context, one in self.asked.items() if one[0] != id}

    def check(self, id: int, answer: Answer, is_delivery: bool = False) -> None:
        """Check an answer of node `id`. `is_delivery` is True if it responds to a message. Raises ViolationError."""
        record = self.records[id]
        if answer.panic:
            raise ViolationError("health", f"node {id} died: {answer.panic}")
        if answer.error and not answer.error.startswith(DELIVERED if is_delivery else CALLED):
            raise ViolationError("health", f"node {id} refuses: {answer.error}")
        if answer.term < record.term or answer.commit < record.commit:
            raise ViolationError("promises", f"node {id} goes back to term {answer.term}, commit {answer.commit}")
        record.term, record.commit = answer.term, answer.commit
        self.highest = max(self.highest, answer.commit)
        if answer.role == LEADER and self.leaders.setdefault(answer.term, id) != id:
            raise ViolationError("one leader", f"{self.leaders[answer.term]} and {id} lead term {answer.term}")
        if answer.snapshot is not None:
            self._installed(id, record, answer.snapshot)
        for entry in answer.entries:
            self._written(id, record, entry)
        if answer.hard_state is not None:
            self._promised(id, record, answer.hard_state)
        confs = iter(answer.confs)
        for entry in answer.committed:
            conf = next(confs) if entry.type is not ENTRY_NORMAL else None
            self._applied(id, record, entry, conf)
        for index, context in answer.reads:
            self._answered(id, index, context)

    def _written(self, id: int, record: GroupHistory, entry: Entry) -> None:
        index, base = entry.index, record.base.metadata
        before = base.term if index == base.index + 1 else record.terms.get(index - 1, 0)
        content = ((entry.term, int(entry.type), entry.data), before)
        if self.contents.setdefault((index, entry.term), content) != content:
            raise ViolationError("log matching", f"node {id} has another entry ({entry.term}, {index})")
        for later in [at for at in record.terms if at >= index]:
            del record.terms[later]
        record.terms[index] = entry.term
        if self.leaders.get(entry.term) == id and entry.term not in self.complete:
            self._completed(id, record, entry)
        truth = self.truth.get(index)
        if truth is not None and index <= record.applied and truth[0] != entry.term:
            raise ViolationError("state machines", f"node {id} replaces entry {index}, which it has applied")

    def _completed(self, id: int, record: GroupHistory, first: Entry) -> None:
        """Check leader completeness when node `id` writes its `first` entry as leader: all earlier ones are stored by
        then.
        """
        self.complete.add(first.term)
        for index in range(record.base.metadata.index + 1, first.index):
            if index in self.truth and self.committed_in[index] < first.term:
                term = self.truth[index][0]
                if record.terms.get(index) != term:
                    raise ViolationError(
                        "completeness",
                        f"node {id} leads term {first.term} without the committed entry ({term}, {index})",
                    )

    def _installed(self, id: int, record: GroupHistory, snapshot: Snapshot) -> None:
        metadata = snapshot.metadata
        if self.states.get(metadata.index) != (metadata.term, snapshot.data):
            raise ViolationError("state machines", f"node {id} installs another state at {metadata.index}")
        conf = self.confs[max(index for index in self.confs if index <= metadata.index)]
        if not same(metadata.conf_state, conf):
            raise ViolationError(
                "membership", f"node {id} installs {metadata.conf_state} at {metadata.index}, not {conf}"
            )
        record.install(snapshot)

    def _promised(self, id: int, record: GroupHistory, state: HardState) -> None:
        old = record.state
        if state.term < old.term or state.commit < old.commit:
            raise ViolationError("promises", f"the disk of node {id} goes back from {old} to {state}")
        if state.term == old.term and old.vote not in {0, state.vote}:
            raise ViolationError("promises", f"node {id} votes for {old.vote} and {state.vote} in term {state.term}")
        record.state = state

    def _applied(self, id: int, record: GroupHistory, entry: Entry, conf: ConfState | None) -> None:
        content = (entry.term, int(entry.type), entry.data)
        if entry.index != record.applied + 1:
            raise ViolationError("state machines", f"node {id} applies {entry.index} after {record.applied}")
        if self.truth.setdefault(entry.index, content) != content:
            raise ViolationError("state machines", f"node {id} applies another entry at {entry.index}")
        self.committed_in.setdefault(entry.index, record.term)
        record.applied = entry.index
        record.digest = digest_after(record.digest, entry)
        state = (entry.term, record.digest)
        if self.states.setdefault(entry.index, state) != state:
            raise ViolationError("state machines", f"node {id} is in another state after {entry.index}")
        if conf is not None:
            self._changed(id, record, entry, conf)

    def _changed(self, id: int, record: GroupHistory, entry: Entry, conf: ConfState) -> None:
        asked = decode_change(entry).as_v2()
        if entry.index not in self.confs:
            following = oracle.change(self.conf, asked)
            if following is None:
                raise ViolationError("membership", f"{asked} was committed in {self.conf}, where it is impossible")
            self.conf = self.confs[entry.index] = following
        expected = self.confs[entry.index]
        if not same(conf, expected):
            raise ViolationError("membership", f"node {id} is in {conf} after {entry.index}; expected {expected}")
        record.conf = expected

    def _answered(self, id: int, index: int, context: bytes) -> None:
        who, floor = self.asked.pop(context, (0, 0))
        if who != id:
            if who or self.records[id].answers_once:
                raise ViolationError("reads", f"node {id} answers {context!r}, asked of node {who}, or does it again")
            return
        if index < floor:
            raise ViolationError("reads", f"node {id} answers with {index}; {floor} was committed when asked")
        self.reads += 1


def same(one: ConfState, other: ConfState) -> bool:
    """Return True if the two configurations are equal, ignoring the order of their members."""

    def named(conf: ConfState) -> tuple[object, ...]:
        lists = (conf.voters, conf.learners, conf.voters_outgoing, conf.learners_next)
        return (*[tuple(sorted(one)) for one in lists], conf.auto_leave)

    return named(one) == named(other)


def digest_after(digest: bytes, entry: Entry) -> bytes:
    """Return the digest of the application state after applying `entry` to the state with `digest`."""
    content = b"%d %d %d " % (entry.index, entry.term, int(entry.type)) + entry.data
    return hashlib.blake2b(digest + content, digest_size=16).digest()
