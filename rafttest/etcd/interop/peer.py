"""Peer: the calls and answers of a node of either library.

Both kinds do their duties themselves: a Ready is written, applied and confirmed as one event, or, with asynchronous
writes, by one event for each piece of work of the storage threads.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final, Protocol

from raftpb.message import ConfState, Entry, HardState, Snapshot

FOLLOWER: Final = 0
CANDIDATE: Final = 1
LEADER: Final = 2
PRE_CANDIDATE: Final = 3


@dataclass(frozen=True, kw_only=True, slots=True)
class MixedSettings:
    """Settings of a node. Sizes are in bytes, times in ticks."""

    election_tick: int
    heartbeat_tick: int
    max_size_per_msg: int
    max_committed_size_per_ready: int
    max_inflight_msgs: int
    check_quorum: bool
    pre_vote: bool
    is_asynchronous: bool
    step_down_on_removal: bool
    batch_append: bool
    """Setting of this library only."""
    is_safe: bool
    """True for this library's own defaults, False for those of the reference. Of this library only."""
    reads_by_lease: bool = False
    """Setting of this library only."""


@dataclass(slots=True)
class Answer:
    """State of a node after an event. `error`: why it refused the call; `panic`: how it died."""

    error: str = ""
    panic: str = ""
    has_ready: bool = False
    role: int = FOLLOWER
    term: int = 0
    vote: int = 0
    lead: int = 0
    commit: int = 0
    applied: int = 0
    last: int = 0
    append_work: int = 0
    apply_work: int = 0
    messages: list[bytes] = field(default_factory=list)
    """Encoded messages to other nodes."""
    entries: list[Entry] = field(default_factory=list)
    """Entries that this event wrote."""
    committed: list[Entry] = field(default_factory=list)
    """Entries that this event applied."""
    confs: list[ConfState] = field(default_factory=list)
    """Configuration after each membership change among them."""
    hard_state: HardState | None = None
    snapshot: Snapshot | None = None
    """Snapshot that this event wrote in place of the log."""
    reads: list[tuple[int, bytes]] = field(default_factory=list)
    """Index and context of each answered read."""


class MixedNode(Protocol):
    """Node of a mixed group. Each call is an event."""

    library: str
    """Name of its library, for people."""

    def start(self, id: int, settings: MixedSettings, snapshot: Snapshot | None) -> Answer:
        """Begin on an empty disk, or on one with `snapshot`."""
        ...

    def restart(self) -> Answer:
        """Crash, and start again on the disk as it is; the application begins from the snapshot there."""
        ...

    def tick(self) -> Answer:
        """Let a tick pass."""
        ...

    def step(self, message: bytes) -> Answer:
        """Take a message."""
        ...

    def propose(self, data: bytes) -> Answer:
        """Propose `data`."""
        ...

    def change(self, change: bytes) -> Answer:
        """Propose a membership change, an encoded ConfChangeV2."""
        ...

    def change_v1(self, change: bytes) -> Answer:
        """Propose a membership change, an encoded ConfChange."""
        ...

    def read(self, context: bytes) -> Answer:
        """Ask for a read index."""
        ...

    def campaign(self) -> Answer:
        """Let it stand for election."""
        ...

    def forget_leader(self) -> Answer:
        """Forget the leader, as if that were dead."""
        ...

    def transfer(self, to: int) -> Answer:
        """Ask for a transfer of leadership; a follower passes that on."""
        ...

    def report_snapshot(self, to: int, failed: bool) -> Answer:
        """Take a report whether a snapshot that it sent has arrived."""
        ...

    def report_unreachable(self, to: int) -> Answer:
        """Take a report that a message could not be delivered."""
        ...

    def compact(self, index: int, conf: ConfState, data: bytes) -> Answer:
        """Make a snapshot at `index`, which is applied, and forget the log up to there."""
        ...

    def work(self) -> Answer:
        """Take a Ready."""
        ...

    def append(self) -> Answer:
        """Do the oldest work of the append thread."""
        ...

    def apply(self) -> Answer:
        """Do the oldest work of the apply thread."""
        ...
