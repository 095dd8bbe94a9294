"""The status that a group reports."""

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
    """True if the group is quiesced: it is idle and sends no heartbeats (`GroupOptions.idle_ticks`)."""
    digest_index: int
    """The index at which `digest` was computed."""
    digest: str
    """The digest of the state. If two members have different ones at the same index, their states differ."""
    differing: dict[int, int]
    """Maps each member whose state differs from this node's to the log index where that was found."""
    waiting_requests: int
    waiting_reads: int
    dropped_proposals: int
    foreign_entries: int
    why_waiting: str
    """A readable reason why requests or reads are waiting or refused; empty if they are not."""
    core: Status
    events: Counter[str] = field(default_factory=Counter)
    """The count of each event since the group was opened on this node, by `Listener` method name."""
    snapshot_problem: str = ""
    """A readable reason why the last snapshot failed or differs from the state; empty if there is no problem."""
