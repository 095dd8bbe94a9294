"""Figures: counts of what a host has done since it began, for operators and benchmarks.

They only grow; whoever wants a rate takes the difference of two moments. `Host.figures` returns them by name.
"""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from typing import Final

from pyraft.host.base.latencies import Latencies

LATE_MILLISECONDS: Final = (1, 2, 5, 10, 20, 50, 100)
"""The delays of a tick that are counted separately. A tick is late when the event loop was busy."""


@dataclass(slots=True)
class Figures:
    """The counts of one host."""

    log_commits: int = 0
    """Commits of the log store."""
    log_records: int = 0
    """The records in them."""
    log_syncs: int = 0
    """Those of the commits that had to be durable."""
    log_sync_microseconds: int = 0
    """The time that these took, all together, until the event loop went on."""
    sent_messages: int = 0
    """Messages of groups to other nodes, without snapshots."""
    sent_frames: int = 0
    """The frames that carried them."""
    sent_bytes: int = 0
    """The bytes of these frames."""
    sent_notes: int = 0
    """Notes to other nodes, a frame each: digests."""
    snapshot_sent_bytes: int = 0
    """Bytes of snapshots that were sent, also in vain."""
    snapshot_received_bytes: int = 0
    """Bytes of snapshots that came from other nodes."""
    snapshot_resumed_bytes: int = 0
    """Bytes that did not have to come again, because they were there from an attempt before."""
    ticks: int = 0
    """Times that the clock of the groups has run."""
    late_ticks: tuple[int, ...] = (0,) * len(LATE_MILLISECONDS)
    """The number of them that were late by more than each of LATE_MILLISECONDS."""
    writes: Latencies = field(default_factory=Latencies)
    """The time from taking a request to its outcome or its timeout."""
    reads: Latencies = field(default_factory=Latencies)
    """The time that linearizable reads have waited."""

    def note_tick(self, late_seconds: float) -> None:
        """Count a tick, and how late it was."""
        self.ticks += 1
        late = late_seconds * 1000
        if late > LATE_MILLISECONDS[0]:
            counts = zip(LATE_MILLISECONDS, self.late_ticks, strict=True)
            self.late_ticks = tuple(count + (late > limit) for limit, count in counts)

    def as_dict(self) -> dict[str, int]:
        """Return all of them by name; the late ticks as `ticks_late_1_ms` and so on."""
        values = {one.name: getattr(self, one.name) for one in fields(self)}
        counts = {name: value for name, value in values.items() if isinstance(value, int)}
        late = zip(LATE_MILLISECONDS, self.late_ticks, strict=True)
        counts |= {f"ticks_late_{limit}_ms": count for limit, count in late}
        return counts | self.writes.as_dict("write") | self.reads.as_dict("read")
