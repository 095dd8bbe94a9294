"""GroupStatus: what a group says about itself."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field

from pyraft import Status
from pyraft.host.membership import Members


@dataclass(frozen=True, slots=True)
class GroupStatus:
    """The status of a group on this node. `core`: the status of the RawNode."""

    name: str
    leader: int
    term: int
    applied: int
    first_index: int
    snapshot_index: int
    members: Members
    is_removed: bool
    is_resting: bool
    """Nothing happens, and no heartbeats are sent (`GroupOptions.idle_ticks`)."""
    digest_index: int
    """The index at which `digest` was computed."""
    digest: str
    """The digest of the state. If two members have different ones at the same index, their states differ."""
    differing: dict[int, int]
    """Members whose state differs from this one's, and since which index."""
    waiting_requests: int
    waiting_reads: int
    dropped_proposals: int
    foreign_entries: int
    why_waiting: str
    """The reason why requests or reads wait, or why this node takes none, for people; otherwise empty."""
    core: Status
    events: Counter[str] = field(default_factory=Counter)
    """How often each event has happened since the group was opened here, by the name of its method in `Listener`."""
    snapshot_problem: str = ""
    """Why the last snapshot was not made here, or how it differs from the state, for people; otherwise empty."""
