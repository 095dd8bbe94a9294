"""MessageLane: the messages that wait for one peer, and the frames in which they leave."""

from __future__ import annotations

import asyncio
from collections import deque

from pyraft.host.base.figures import Figures
from pyraft.host.net.collaborators import Reporter
from pyraft.host.net.connection import Connection
from pyraft.host.net.frames import BATCH_BYTES, BATCH_MESSAGES, encode_messages
from pyraft.host.net.limits import Limits


class MessageLane:
    """Messages to one peer. What is offered in one turn of the loop leaves in one write. They keep their order, except
    that urgent ones overtake the others while the connection is full.

    A leader that hears of a loss repeats all that is unanswered. So a group hears of an overflow only when the messages
    that waited then have left. Until then only its urgent messages are taken: a follower rejects appends after a gap.

    The notes of one turn share a write too. They leave ahead of all messages that wait, even if the connection is full.
    """

    def __init__(self, peer: int, limits: Limits, reports: Reporter, figures: Figures) -> None:
        self.is_open = True
        """Tells whether messages may wait: while connected, and during the first attempt. Later they only grow old."""
        self.queued_bytes = 0
        self.dropped = 0
        self._loop = asyncio.get_running_loop()
        self._peer = peer
        self._reports = reports
        self._limits = limits
        self._figures = figures
        self._queue: deque[tuple[int, bytes]] = deque()
        self._notes: list[bytes] = []
        self._note_bytes = 0
        self._urgent = 0
        """So many at the head of the queue have overtaken the others."""
        self._overflowed: dict[int, int] = {}
        """Groups that have yet to hear of an overflow, and how many messages leave first, besides those that overtake.
        """
        self._groups: set[int] = set()  # those whose messages this connection has carried
        self._connection: Connection | None = None
        self._is_scheduled = False
        self._timer: asyncio.TimerHandle | None = None
        """Runs while all that waits has patience."""

    @property
    def queued(self) -> int:
        """Messages that wait."""
        return len(self._queue)

    @property
    def connection(self) -> Connection | None:
        """The connection, while there is one."""
        return self._connection

    def offer(self, group: int, packed: bytes, patience: float = 0.0, is_urgent: bool = False) -> None:
        """Queue a message as `pack_message` returned it, or drop and report it. For up to `patience` seconds it waits
        for others to leave with; it is the same for all that have any.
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
                self.offer(group, packed, patience, is_urgent)
            else:
                self._overflow(group)
            return
        self._queue.append((group, packed))
        self.queued_bytes += len(packed)
        if self._connection is None or self._is_scheduled:
            return
        if not patience:
            self._is_scheduled = True
            self._loop.call_soon(self._flush)
        elif self._timer is None:
            self._timer = self._loop.call_later(patience, self._flush)

    def offer_note(self, frame: bytes) -> None:
        """Send the frame of a note over the present connection, in the loop's next turn at the latest."""
        if not self._notes:
            self._loop.call_soon(self._write_notes)
        self._figures.sent_notes += 1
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
        """Queue a message ahead of all that are not urgent. Those do not take its room."""
        if self._urgent >= self._limits.queued_messages:
            self._overflow(group)
            return
        self._queue.insert(self._urgent, (group, packed))
        self._urgent += 1
        self.queued_bytes += len(packed)

    def _overflow(self, group: int) -> None:
        """Drop a message for which there is no room."""
        self.dropped += 1
        self._overflowed.setdefault(group, len(self._queue) - self._urgent)

    def _report_overflows(self, taken: int) -> None:
        """Count `taken` messages as gone, and report to the groups that waited for no others."""
        for group, ahead in list(self._overflowed.items()):
            if ahead > taken:
                self._overflowed[group] = ahead - taken
            else:
                del self._overflowed[group]
                self._reports.unreachable(group, self._peer)

    def drop(self, group: int) -> None:
        """Report a message that is not sent, unless a report to its group is still to come."""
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
        """Give up the connection, or the attempt: what waits is lost, and what was sent last may be."""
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
                self._figures.sent_frames += 1
                self._figures.sent_messages += len(batch)
            data = b"".join(pieces)
            self._figures.sent_bytes += len(data)
            self._connection.write(data)

    def _next_batch(self) -> list[bytes]:
        """Take as many messages out of the queue as go into one frame."""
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
