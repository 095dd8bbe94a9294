"""Queues the messages for one peer and batches them into frames."""

from __future__ import annotations

import asyncio
from collections import deque

from pyraft.host.base.metrics import HostMetrics
from pyraft.host.net.collaborators import Reporter
from pyraft.host.net.frames import BATCH_BYTES, BATCH_MESSAGES, encode_messages
from pyraft.net.connection import Connection
from pyraft.net.limits import Limits


class MessageLane:
    """The send queue for one peer. Messages offered in one loop iteration are sent in one write, in order. Only urgent
    messages overtake others, and only while the connection is congested.

    A leader that is told of a loss resends everything unacknowledged. An overflow is therefore reported to a group only
    after the messages queued at that time were sent. Until then the group's non-urgent messages are dropped, since a
    follower rejects appends after a gap.

    The notes (non-Raft messages) of one iteration also share a write. They go ahead of queued messages, even under
    congestion.
    """

    def __init__(self, peer: int, limits: Limits, reports: Reporter, metrics: HostMetrics) -> None:
        self.is_open = True
        """True while messages may be queued: when connected, and during the first attempt. Otherwise they would go
        stale.
        """
        self.queued_bytes = 0
        self.dropped = 0
        self._loop = asyncio.get_running_loop()
        self._peer = peer
        self._reports = reports
        self._limits = limits
        self._metrics = metrics
        self._queue: deque[tuple[int, bytes]] = deque()
        self._notes: list[bytes] = []
        self._note_bytes = 0
        self._urgent = 0
        """Number of urgent messages at the head of the queue."""
        self._overflowed: dict[int, int] = {}
        """For each group with an unreported overflow, the number of non-urgent messages to send before reporting it."""
        self._groups: set[int] = set()  # groups that have sent messages on this connection
        self._connection: Connection | None = None
        self._is_scheduled = False
        self._timer: asyncio.TimerHandle | None = None
        """The flush timer. It runs while every queued message may be delayed for batching."""

    @property
    def queued(self) -> int:
        """Number of queued messages."""
        return len(self._queue)

    @property
    def connection(self) -> Connection | None:
        """The current connection; None while disconnected."""
        return self._connection

    def offer(self, group: int, packed: bytes, delay: float = 0.0, is_urgent: bool = False) -> None:
        """Queue a `pack_message` result, or drop it and report the loss.

        The message may wait `delay` seconds to share a write with others. All callers pass 0 or the same value.
        """
        limits = self._limits
        if is_urgent and self._connection is not None and not self._connection.is_writable:
            self._overtake(group, packed)
            return
        if not self.is_open or (self._overflowed and not is_urgent and group in self._overflowed):
            self.drop(group)
            return
        if self._queue and (
            len(self._queue) >= limits.queued_messages or self.queued_bytes + len(packed) > limits.queued_bytes
        ):
            if self._connection is not None and self._connection.is_writable:
                self._flush()
                self.offer(group, packed, delay, is_urgent)
            else:
                self._overflow(group)
            return
        self._queue.append((group, packed))
        self.queued_bytes += len(packed)
        if self._connection is None or self._is_scheduled:
            return
        if not delay:
            self._is_scheduled = True
            self._loop.call_soon(self._flush)
        elif self._timer is None:
            self._timer = self._loop.call_later(delay, self._flush)

    def offer_note(self, frame: bytes) -> None:
        """Send a NOTE frame over the current connection, in the next loop iteration at the latest."""
        if not self._notes:
            self._loop.call_soon(self._write_notes)
        self._metrics.sent_notes += 1
        self._notes.append(frame)
        self._note_bytes += len(frame)
        if self._note_bytes >= BATCH_BYTES:
            self._write_notes()

    def _write_notes(self) -> None:
        notes, self._notes = self._notes, []
        self._note_bytes = 0
        if notes and self._connection is not None:
            self._connection.write(b"".join(notes))

    def _overtake(self, group: int, packed: bytes) -> None:
        """Queue an urgent message ahead of the non-urgent ones, which do not count against its limit."""
        if self._urgent >= self._limits.queued_messages:
            self._overflow(group)
            return
        self._queue.insert(self._urgent, (group, packed))
        self._urgent += 1
        self.queued_bytes += len(packed)

    def _overflow(self, group: int) -> None:
        """Drop a message because the queue is full, and defer the report."""
        self.dropped += 1
        self._overflowed.setdefault(group, len(self._queue) - self._urgent)

    def _report_overflows(self, taken: int) -> None:
        """Count `taken` messages as sent, and report each overflow that has no earlier messages left."""
        for group, ahead in list(self._overflowed.items()):
            if ahead > taken:
                self._overflowed[group] = ahead - taken
            else:
                del self._overflowed[group]
                self._reports.unreachable(group, self._peer)

    def drop(self, group: int) -> None:
        """Count a dropped message and report it, unless an overflow report for its group is pending."""
        self.dropped += 1
        if group not in self._overflowed:
            self._reports.unreachable(group, self._peer)

    def connect(self, connection: Connection) -> None:
        """Send over `connection` from now on."""
        self.is_open = True
        self._connection = connection
        connection.when_writable(self._flush)
        self._flush()

    def disconnect(self) -> None:
        """Drop the queue after a disconnect or a failed attempt. Report a loss to each group with sent or queued
        messages.
        """
        self._write_notes()
        self.is_open = False
        self._connection = None
        self._stop_timer()
        self.dropped += len(self._queue)
        self._groups.update(group for group, _ in self._queue)
        self._groups.update(self._overflowed)
        self._overflowed.clear()
        self._queue.clear()
        self.queued_bytes = self._urgent = 0
        for group in self._groups:
            self._reports.unreachable(group, self._peer)
        self._groups.clear()

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _flush(self) -> None:
        self._is_scheduled = False
        self._stop_timer()
        if self._notes:
            self._write_notes()
        while self._queue and self._connection is not None and self._connection.is_writable:
            pieces: list[bytes] = []
            written = 0
            while self._queue and written < BATCH_BYTES:
                batch = self._next_batch()
                written += sum(map(len, batch))
                pieces += encode_messages(batch)
                self._metrics.sent_frames += 1
                self._metrics.sent_messages += len(batch)
            data = b"".join(pieces)
            self._metrics.sent_bytes += len(data)
            self._connection.write(data)

    def _next_batch(self) -> list[bytes]:
        """Dequeue as many messages as fit into one frame."""
        batch: list[bytes] = []
        size = 0
        while self._queue and len(batch) < BATCH_MESSAGES:
            group, packed = self._queue[0]
            if batch and size + len(packed) > BATCH_BYTES:
                break
            self._queue.popleft()
            self._groups.add(group)
            batch.append(packed)
            size += len(packed)
        self.queued_bytes -= size
        if self._overflowed:
            self._report_overflows(max(0, len(batch) - self._urgent))
        if self._urgent:
            self._urgent = max(0, self._urgent - len(batch))
        return batch
