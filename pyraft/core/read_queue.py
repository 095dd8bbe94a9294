"""ReadQueue holds reads until a quorum has confirmed that this node is still the leader.

Reads get sequence numbers in order of arrival. A heartbeat carries the latest number, and a response confirms that
number and all earlier ones. Once a quorum has confirmed a number, all reads up to it are released. A heartbeat round
that renews the leader's lease also takes a number. The application's context is never used as the number, so a repeated
context is simply another read.

Source: thesis §6.4; etcd read_only.go.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, final

from librt.strings import read_i64_le
from mypy_extensions import mypyc_attr

from pyraft.core.types import u64

CONTEXT_BYTES: Final = 8
"""The size in bytes of the read sequence number in the context of a heartbeat and its response."""


def context_of(position: u64) -> bytes:
    """Encode the read sequence number `position` as a heartbeat context."""
    return int(position).to_bytes(CONTEXT_BYTES, "little")


def position_of(context: bytes) -> u64:
    """Decode the read sequence number in a heartbeat response's context. A negative result means that it is invalid."""
    return read_i64_le(context, 0)


@final
@mypyc_attr(acyclic=True)
@dataclass(slots=True, init=False)
class PendingRead:
    """A read that waits for confirmation.

    `from_` is the requesting node, which is this node for a local read. `index` is the commit index at which the read
    may be served. `number` is its sequence number in the queue, or 0 if it has none yet.
    """

    from_: u64
    context: bytes
    index: u64
    number: u64

    def __init__(self, from_: u64, context: bytes, index: u64, number: u64 = 0) -> None:
        self.from_ = from_
        self.context = context
        self.index = index
        self.number = number

    def __reduce__(self) -> tuple[type[PendingRead], tuple[int, bytes, int, int]]:
        return (PendingRead, (self.from_, self.context, self.index, self.number))

    def clone(self) -> PendingRead:
        """Return an independent copy."""
        return PendingRead(self.from_, self.context, self.index, self.number)


@final
@dataclass(slots=True, init=False)
class ReadQueue:
    """A leader's pending reads in one term, and the followers' confirmations of them."""

    confirmed: u64
    """The highest sequence number that a quorum has confirmed."""
    last: u64
    """The highest sequence number assigned so far."""
    pending: list[PendingRead]
    """The reads that wait for confirmation, oldest first. A read is never modified once it is queued."""
    acked: dict[int, int]
    """The highest sequence number that each node has confirmed, by node id."""

    def __init__(self) -> None:
        self.confirmed = 0
        self.last = 0
        self.pending = []
        self.acked = {}

    def clone(self) -> ReadQueue:
        """Return an independent copy."""
        made = ReadQueue()
        made.confirmed = self.confirmed
        made.last = self.last
        made.pending = self.pending[:]
        made.acked = self.acked.copy()
        return made

    def __len__(self) -> int:
        return len(self.pending)

    def next_number(self) -> u64:
        """Allocate the next sequence number, for a read or a lease-renewing heartbeat round."""
        self.last += 1
        return self.last

    def add(self, read: PendingRead) -> u64:
        """Queue a read, and return its sequence number."""
        read.number = self.next_number()
        self.pending.append(read)
        return read.number

    def acknowledge(self, id: u64, position: u64) -> None:
        """Note that node `id` has confirmed reads up to number `position`."""
        if position > self.acked.get(id, 0):
            self.acked[id] = position

    def release(self, number: u64) -> list[PendingRead]:
        """Remove and return the reads up to sequence number `number`, which a quorum has confirmed, oldest first."""
        if number > self.last:
            number = self.last
        if number > self.confirmed:
            self.confirmed = number
        count: u64 = 0
        while count < len(self.pending) and self.pending[count].number <= number:
            count += 1
        if count == 0:
            return []
        released = self.pending[:count]
        del self.pending[:count]
        return released
