"""History: what the checker remembers about the whole run, and about each node since its last start.

The nodes have no access to it. The cost of an update does not grow with the length of the run.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, field

from pyraft import MemoryStorage, Role
from raftpb.enums import ENTRY_NORMAL, EntryType
from raftpb.message import ConfState, Entry, Snapshot


class Mirror:
    """The checker's copy of the terms in a node's log, as seen in its Readies. Compacted entries are omitted."""

    def __init__(self, offset: int, offset_term: int, terms: list[int]) -> None:
        self.offset = offset
        self.offset_term = offset_term
        self.terms = terms

    def last(self) -> int:
        return self.offset + len(self.terms)

    def term(self, index: int) -> int | None:
        """Return the term at `index`: 0 if the index is compacted, or None if it is past the end."""
        if index <= self.offset:
            return self.offset_term if index == self.offset else 0
        return self.terms[index - self.offset - 1] if index <= self.last() else None

    def put(self, entry: Entry) -> None:
        """Truncate the log at `entry.index`, and append `entry`."""
        del self.terms[entry.index - self.offset - 1 :]
        self.terms.append(entry.term)


@dataclass(slots=True)
class Life:
    """The checker's record of one node since its last start."""

    boot: int
    durable: MemoryStorage
    conf: ConfState
    mirror: Mirror
    former_conf: ConfState
    """The configuration before the last change. Messages that are still queued may date from it."""
    term: int = 0
    role: Role = Role.StateFollower
    commit: int = 0
    applied: int = 0
    last: int = 0
    handed_out_term: int = 0
    app_applied: int = 0
    conf_entries: list[int] = field(default_factory=list)
    """The indexes of membership changes that have appeared in a Ready but are not yet applied."""
    snapshots_arrived: set[int] = field(default_factory=set)
    """The indexes of the snapshots received since a Ready last held one. The core may have accepted one of them."""
    ticks: int = 0
    transferee: int = 0
    transfer_began: int = 0
    """This node's tick count when the leadership transfer began."""
    invitable: dict[int, int] = field(default_factory=dict)
    """For each transfer target, the index its log must reach: the last index at this term's first transfer to it."""
    matches: dict[int, int] = field(default_factory=dict)
    """The highest match index seen for each follower since this node's election or its last membership change."""
    had_applied_all: bool = False
    """True if the node had applied its whole log when elected, so that any unapplied entry is from its own term."""


@dataclass(frozen=True, slots=True)
class Content:
    """An entry's type and data, and the term of the preceding entry."""

    type: EntryType
    data: bytes
    previous_term: int


@dataclass(frozen=True, slots=True)
class Truth:
    """A committed entry, and the term of the leader that first committed it."""

    term: int
    type: EntryType
    data: bytes
    committed_in: int

    def is_conf_change(self) -> bool:
        return self.type is not ENTRY_NORMAL


class Limits:
    """The resource limits that the nodes must respect (invariant S23)."""

    def __init__(
        self,
        message_bytes: int,
        uncommitted_bytes: int,
        pending_reads: int,
        inflight: int,
        transfer_ticks: int = 1 << 20,
    ) -> None:
        self.message_bytes = message_bytes
        self.uncommitted_bytes = uncommitted_bytes
        self.pending_reads = pending_reads
        self.inflight = inflight
        self.transfer_ticks = transfer_ticks


class History:
    """The state that all invariant checks share. `start` is the snapshot that every initial member starts from."""

    def __init__(self, start: Snapshot, limits: Limits) -> None:
        base = start.metadata
        self.limits = limits
        self.leaders: dict[int, int] = {}
        self.contents: dict[tuple[int, int], Content] = {}
        self.truth: dict[int, Truth] = {}
        self.states: dict[int, bytes] = {base.index: start.data}
        self.confs: dict[int, ConfState] = {base.index: base.conf_state}
        """The configuration after each committed membership change, by its index."""
        self.conf = base.conf_state
        self.base = base.index
        self.highest = base.index
        """The highest index that any node ever knew to be committed."""
        self.last_promise: dict[int, tuple[int, int, int]] = {}
        self.lives: dict[int, Life] = {}
        self.read_floors: dict[bytes, tuple[int, int, int]] = {}
        self.proposed: set[bytes] = {b""}
        self.acked: set[bytes] = set()
        self.reads_checked = 0
        self.lost: set[int] = set()
        """Nodes that have lost data they had reported as durable. The checks do not expect them to have that data."""


def digest_after(before: bytes, index: int, term: int, type: EntryType, data: bytes) -> bytes:
    """Return the application's state after one more entry: a hash chained over all applied entries."""
    return hashlib.blake2b(before + b"%d %d %d " % (index, term, type) + data, digest_size=16).digest()
