"""The common interface to a pyraft or etcd/raft node in a mixed group.

Each node processes its own Readys. One event persists, applies and advances a Ready. With asynchronous storage writes,
each task of the append and apply threads is a separate event.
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
    """Applies only to pyraft nodes."""
    is_safe: bool
    """True to use pyraft's own defaults, False to use etcd/raft's. Applies only to pyraft nodes."""
    reads_by_lease: bool = False
    """True to serve lease-based reads. Applies only to pyraft nodes."""


@dataclass(slots=True)
class Answer:
    """A node's state and output after an event. `error` is why it refused the call; `panic` is why it crashed."""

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
    """The configuration after each membership change in `committed`."""
    hard_state: HardState | None = None
    snapshot: Snapshot | None = None
    """The snapshot that this event stored, replacing the log."""
    reads: list[tuple[int, bytes]] = field(default_factory=list)
    """Index and context of each answered read."""


class MixedNode(Protocol):
    """A pyraft or etcd/raft node in a mixed group. Each method call is one simulated event."""

    library: str
    """Display name of the node's Raft library."""

    def start(self, id: int, settings: MixedSettings, snapshot: Snapshot | None) -> Answer:
        """Start the node on an empty disk, or on a disk that holds `snapshot`."""
        ...

    def restart(self) -> Answer:
        """Crash and restart the node. Its disk is kept, and the application restarts from the stored snapshot."""
        ...

    def tick(self) -> Answer: ...

    def step(self, message: bytes) -> Answer:
        """Deliver an encoded message to the node."""
        ...

    def propose(self, data: bytes) -> Answer: ...

    def change(self, change: bytes) -> Answer:
        """Propose a membership change, an encoded ConfChangeV2."""
        ...

    def change_v1(self, change: bytes) -> Answer:
        """Propose a membership change, an encoded ConfChange."""
        ...

    def read(self, context: bytes) -> Answer:
        """Ask for a read index."""
        ...

    def campaign(self) -> Answer: ...

    def forget_leader(self) -> Answer:
        """Make the node forget its leader, as if the leader had died."""
        ...

    def transfer(self, to: int) -> Answer:
        """Request a leadership transfer to node `to`. A follower forwards the request to the leader."""
        ...

    def report_snapshot(self, to: int, failed: bool) -> Answer:
        """Tell the node whether the snapshot that it sent to node `to` was delivered."""
        ...

    def report_unreachable(self, to: int) -> Answer:
        """Tell the node that a message to node `to` could not be delivered."""
        ...

    def compact(self, index: int, conf: ConfState, data: bytes) -> Answer:
        """Take a snapshot at the applied `index`, and compact the log up to it."""
        ...

    def work(self) -> Answer:
        """Process the node's next Ready."""
        ...

    def append(self) -> Answer:
        """Run the oldest pending task of the append thread."""
        ...

    def apply(self) -> Answer:
        """Run the oldest pending task of the apply thread."""
        ...
