"""A host's metrics since it started, for operators and benchmarks.

The counters only increase, so subtract two samples to get a rate. `Host.figures` returns them by name.
"""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from typing import Final

from pyraft.host.base.latencies import Latencies

LATE_MILLISECONDS: Final = (1, 2, 5, 10, 20, 50, 100)
"""The histogram thresholds for late ticks, in milliseconds. A tick is late when the event loop was busy."""


@dataclass(slots=True)
class HostMetrics:
    """The metrics of one host."""

    log_commits: int = 0
    """Commits of the log store."""
    log_records: int = 0
    """Records in all log store commits."""
    log_syncs: int = 0
    """Log store commits that required an fsync."""
    log_sync_microseconds: int = 0
    """The total duration of the synced commits, until the event loop resumed."""
    sent_messages: int = 0
    """Raft messages sent to other nodes, excluding snapshots."""
    sent_frames: int = 0
    """Frames that carried the sent Raft messages."""
    sent_bytes: int = 0
    """Bytes in the frames of the sent Raft messages."""
    sent_notes: int = 0
    """Notes (control messages such as digests) sent to other nodes, one frame each."""
    snapshot_sent_bytes: int = 0
    """Snapshot bytes sent, including failed transfers."""
    snapshot_received_bytes: int = 0
    """Bytes of snapshots that came from other nodes."""
    snapshot_resumed_bytes: int = 0
    """Snapshot bytes that were not transferred again, because an earlier attempt had delivered them."""
    ticks: int = 0
    """Ticks of the host's clock."""
    late_ticks: tuple[int, ...] = (0,) * len(LATE_MILLISECONDS)
    """For each threshold in LATE_MILLISECONDS, the number of ticks that were later than that."""
    writes: Latencies = field(default_factory=Latencies)
    """The latencies of requests, from submission to outcome or timeout."""
    reads: Latencies = field(default_factory=Latencies)
    """The latencies of linearizable reads."""

    def note_tick(self, late_seconds: float) -> None:
        """Count a tick, and how late it was."""
        self.ticks += 1
        late = late_seconds * 1000
        if late > LATE_MILLISECONDS[0]:
            counts = zip(LATE_MILLISECONDS, self.late_ticks, strict=True)
            self.late_ticks = tuple(count + (late > limit) for limit, count in counts)

    def as_dict(self) -> dict[str, int]:
        """Return all metrics by name, with the late ticks as `ticks_late_1_ms` and so on."""
        values = {one.name: getattr(self, one.name) for one in fields(self)}
        counts = {name: value for name, value in values.items() if isinstance(value, int)}
        late = zip(LATE_MILLISECONDS, self.late_ticks, strict=True)
        counts |= {f"ticks_late_{limit}_ms": count for limit, count in late}
        return counts | self.writes.as_dict("write") | self.reads.as_dict("read")
