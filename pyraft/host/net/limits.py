"""Limits: what the transport may use."""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import Final

from pyraft.host.base.arguments import convert_to_declared_types

_MAY_BE_ZERO: Final = (
    *("snapshot_bytes_per_second_out", "snapshot_bytes_per_second_in", "snapshot_bytes_per_second_made", "lookups"),
    *("snapshot_grace_seconds", "first_retry_seconds", "refused_retry_seconds"),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """Bytes and counts, for each peer unless said otherwise; seconds. Raises ValueError for one that cannot work."""

    message_bytes: int = 8 * 2**20 + 2**16
    """The longest message: the core's largest entry, and what surrounds it. Both sides had better agree."""
    snapshot_bytes: int = 100 * 2**30
    """The largest snapshot that is taken from another node. The disk must have space for it besides."""
    queued_messages: int = 4096
    """Messages that may wait while the peer reads slowly; more are dropped and reported."""
    queued_bytes: int = 64 * 2**20
    """Their bytes; a single message may be larger."""
    queued_snapshots: int = 16
    """Snapshots that may wait, besides the one on its way."""
    connections: int = 256
    """Incoming connections, of all peers together."""
    handshakes: int = 64
    """Incoming connections that have not said yet who they are; the oldest makes way for a new one."""
    outgoing_snapshots: int = 2
    """Snapshots that may be sent at a time, to all peers together; others wait."""
    snapshot_bytes_per_second_out: int = 0
    """Bytes of snapshots that are sent in a second, all together; 0: no limit."""
    snapshot_bytes_per_second_in: int = 0
    """Bytes of snapshots that are taken in a second, all together; 0: no limit."""
    snapshot_bytes_per_second_made: int = 0
    """Bytes of snapshots that this node writes in a second when it makes them; 0: no limit. They share the disk with
    the log."""
    incoming_snapshots: int = 4
    """Snapshots that may arrive at a time, from all peers together."""
    lookups: int = 32
    """Names that may be looked up at a time: each takes a thread for as long as the system needs."""
    handshake_seconds: float = 5.0
    """The time to connect, with TLS twice as long; and the time to say who one is. No round trip may take longer."""
    write_seconds: float = 10.0
    """A peer that reads nothing for so long, though there is something to read, is given up."""
    ping_seconds: float = 8.0
    """A peer is asked for a sign of life so often, and given up when half as long again has brought none."""
    snapshot_grace_seconds: float = 10.0
    """The time for a block of a snapshot, 1 MiB, besides that which `least_snapshot_bytes_per_second` gives it."""
    least_snapshot_bytes_per_second: int = 64 * 2**10
    """A snapshot that arrives more slowly is given up, and goes on later. Blocks count, and not signs of life.
    Lower this if links are so slow, or if many snapshots share `snapshot_bytes_per_second_out`."""
    first_retry_seconds: float = 0.1
    """The time between a failure and the next attempt; twice as long after each further one."""
    last_retry_seconds: float = 2.0
    """The longest time between two attempts."""
    refused_retry_seconds: float = 5.0
    """The time between two attempts if the peer has refused this node."""

    def __post_init__(self) -> None:
        for name in (field.name for field in fields(Limits)):
            value = getattr(self, name)
            if not isinstance(value, int | float):
                raise TypeError(f"{name} is {value!r}; expected a number")
            if not (value >= 0 if name in _MAY_BE_ZERO else value > 0):
                raise ValueError(f"{name} is {value}; expected {'at least' if name in _MAY_BE_ZERO else 'more than'} 0")
        least = self.least_snapshot_bytes_per_second
        for name in ("snapshot_bytes_per_second_out", "snapshot_bytes_per_second_in"):
            if 0 != getattr(self, name) < least:
                raise ValueError(
                    f"{name} is {getattr(self, name)}; expected 0 for no limit, or at least the {least} of "
                    "least_snapshot_bytes_per_second"
                )
        convert_to_declared_types(self)

    @property
    def request_bytes(self) -> int:
        """The size of the longest request that fits into a message, with all that surrounds an entry."""
        return int(min(self.message_bytes, 2**62)) - 2**16

    def block_seconds(self, size: int) -> float:
        """Return how long `size` bytes of a snapshot may take to arrive."""
        return max(self.snapshot_grace_seconds + size / self.least_snapshot_bytes_per_second, 3 * self.ping_seconds)
