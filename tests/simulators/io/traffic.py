"""Traffic: counts what the clients ask for and what the nodes send, and bounds the second by the first."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from raftpb import Message
from rafttest.seeds.violation import demand
from rafttest.virtual.network import End, VirtualNetwork

from .options import TICK_SECONDS

_ENTRY_BYTES: Final = 16
_MESSAGE_BYTES: Final = 40
"""What an entry and a message count besides their data."""
_MESSAGES: Final = 6
"""For each node and each request or tick: an append, a commit index and a heartbeat, with their answers."""


@dataclass(slots=True)
class Traffic:
    """The counts of all nodes together."""

    requests: int = 0
    proposed_bytes: int = 0
    handed_bytes: int = 0
    """Given to `Transport.send`. A node has spent the time to build them, even if they are dropped."""
    wire_bytes: int = 0
    largest_snapshot: int = 0

    def note_write(self, data: bytes) -> None:
        self.requests += 1
        self.proposed_bytes += _ENTRY_BYTES + len(data)

    def note_read(self) -> None:
        self.requests += 1

    def note_handed(self, messages: Iterable[Message]) -> None:
        for m in messages:
            self.handed_bytes += _MESSAGE_BYTES + sum(_ENTRY_BYTES + len(entry.data) for entry in m.entries)
            if m.snapshot is not None:
                self.handed_bytes += len(m.snapshot.data)
                self.largest_snapshot = max(self.largest_snapshot, len(m.snapshot.data))

    def check(self, nodes: int, seconds: float, copies: int) -> None:
        """Allow so many `copies` of the proposed bytes, one snapshot for each node, and the messages without data."""
        messages = _MESSAGES * (self.requests + round(seconds / TICK_SECONDS))
        most = copies * self.proposed_bytes + nodes * (self.largest_snapshot + messages * _MESSAGE_BYTES)
        for sent, where in ((self.handed_bytes, "handed to the transports"), (self.wire_bytes, "on the wire")):
            detail = f"{sent} bytes were {where} for {self.proposed_bytes} proposed; expected at most {most}"
            demand(sent <= most, "sent-bytes", detail)


class CountingNetwork(VirtualNetwork):
    """Adds all that it carries to `traffic`. Assign a new one to count from zero."""

    traffic: Traffic
    writes_by: Counter[int]
    """By machine."""

    def carry(self, end: End, data: bytes | None) -> None:
        self.writes_by[end.machine] += 1
        total = self.traffic.wire_bytes + len(data or b"")
        super().carry(end, data)  # it may call this method again, for a part of the data
        self.traffic.wire_bytes = total
