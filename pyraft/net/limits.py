"""The transport's size limits, rate limits and timeouts."""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import Final

from pyraft.util.arguments import convert_to_declared_types

_MAY_BE_ZERO: Final = (
    *("snapshot_bytes_per_second_out", "snapshot_bytes_per_second_in", "snapshot_bytes_per_second_made", "lookups"),
    *("snapshot_grace_seconds", "first_retry_seconds", "refused_retry_seconds"),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """Transport limits and timeouts, per peer unless stated otherwise. Raises ValueError for an unusable value."""

    message_bytes: int = 8 * 2**20 + 2**16
    """Maximum message size: the core's largest entry plus overhead. All nodes should use the same value."""
    snapshot_bytes: int = 100 * 2**30
    """Maximum size of a snapshot accepted from another node. The disk must also have space for it."""
    queued_messages: int = 4096
    """Maximum number of messages queued for a slow peer. Further messages are dropped and reported."""
    queued_bytes: int = 64 * 2**20
    """Maximum total size of the messages queued for a peer. A single message may be larger.

    All groups of a host share this queue. Keep it above `GroupOptions.inflight_bytes`, or followers catch up slowly.
    """
    queued_snapshots: int = 16
    """Maximum number of snapshots queued for a peer, besides the one being sent."""
    connections: int = 256
    """Maximum number of incoming connections, over all peers."""
    handshakes: int = 64
    """Maximum number of incoming connections still in the handshake. At the limit, the oldest is closed."""
    outgoing_snapshots: int = 2
    """Maximum number of snapshots sent concurrently, over all peers. Further snapshots wait.

    A snapshot that a peer fetches after losing its state counts against `incoming_snapshots` instead.
    """
    snapshot_bytes_per_second_out: int = 0
    """Rate limit for sending snapshots, over all peers; 0 means no limit."""
    snapshot_bytes_per_second_in: int = 0
    """Rate limit for receiving snapshots, over all peers; 0 means no limit."""
    snapshot_bytes_per_second_made: int = 0
    """Rate limit for writing this node's own snapshots, which share the disk with the log; 0 means no limit."""
    incoming_snapshots: int = 4
    """Maximum number of snapshot connections that peers have opened to this node, to send or to fetch a snapshot."""
    lookups: int = 32
    """Maximum number of concurrent DNS lookups. Each occupies a thread until the system resolver returns."""
    handshake_seconds: float = 5.0
    """Timeout for connecting (doubled with TLS), and again for the handshake. No round trip may take longer."""
    write_seconds: float = 10.0
    """The connection is closed if the peer reads none of its pending data for this long."""
    ping_seconds: float = 8.0
    """Ping interval. The connecting side closes the connection after 1.5 intervals of silence, the accepting side after
    3.
    """
    snapshot_grace_seconds: float = 10.0
    """Extra time allowed for each 1 MiB snapshot block, on top of its time at `least_snapshot_bytes_per_second`."""
    least_snapshot_bytes_per_second: int = 64 * 2**10
    """Minimum snapshot transfer rate. A slower transfer is aborted and resumed later; pings do not count as progress.
    Lower this for slower links, or if many snapshots share `snapshot_bytes_per_second_out`.
    """
    first_retry_seconds: float = 0.1
    """Delay before the first reconnection attempt. It doubles after each further failure."""
    last_retry_seconds: float = 2.0
    """Maximum delay between two connection attempts, unless `refused_retry_seconds` applies."""
    refused_retry_seconds: float = 5.0
    """Delay between two connection attempts if either node has refused the other, unless it was only busy."""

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
        """Size in bytes of the largest request that fits into a message, allowing for the entry's overhead."""
        return int(min(self.message_bytes, 2**62)) - 2**16

    def block_seconds(self, size: int) -> float:
        """Return how long `size` bytes of a snapshot may take to arrive."""
        return max(self.snapshot_grace_seconds + size / self.least_snapshot_bytes_per_second, 3 * self.ping_seconds)
