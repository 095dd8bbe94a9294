"""Link: the way to one peer, with what waits for it and the connections that carry it there.

Nothing here waits for anybody else: each peer has its own queues, its own tasks and its own time-outs. What does not
fit, and what is on its way when a connection breaks, is dropped and reported; Raft sends again what matters.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from contextlib import suppress

from pyraft.host.base.figures import Figures
from pyraft.host.net.collaborators import Collaborators, Reporter
from pyraft.host.net.connection import Connection
from pyraft.host.net.frames import (
    BATCH_BYTES,
    BATCH_MESSAGES,
    CONTROL_BYTES,
    FrameError,
    Kind,
    Lane,
    decode_group_refusal,
    decode_nodes,
    decode_refusal,
    encode_messages,
    encode_note,
)
from pyraft.host.net.handshake import FAILURES
from pyraft.host.net.limits import Limits
from pyraft.host.net.nodes import PeerRefusedError, Refusal, RefusedByPeerError
from pyraft.host.net.problems import describe, report_crash
from pyraft.host.net.snapshot_lane import SnapshotLane


class MessageLane:
    """Messages to one peer. What is offered in one turn of the loop leaves in one write. They keep their order, except
    that urgent ones overtake the others while the connection is full.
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
        self._urgent = 0
        """So many at the head of the queue have overtaken the others."""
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
        if (
            not self.is_open
            or len(self._queue) >= limits.queued_messages
            or (self._queue and self.queued_bytes + len(packed) > limits.queued_bytes)
        ):
            self.drop(group)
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

    def _overtake(self, group: int, packed: bytes) -> None:
        """Queue a message ahead of all that are not urgent. Those do not take its room."""
        if self._urgent >= self._limits.queued_messages:
            self.drop(group)
            return
        self._queue.insert(self._urgent, (group, packed))
        self._urgent += 1
        self.queued_bytes += len(packed)

    def drop(self, group: int) -> None:
        """Report a message that is not sent."""
        self.dropped += 1
        self._reports.unreachable(group, self._peer)

    def connect(self, connection: Connection) -> None:
        """Send over `connection` from now on."""
        self.is_open = True
        self._connection = connection
        connection.when_writable(self._flush)
        self._flush()

    def disconnect(self) -> None:
        """Give up the connection, or the attempt: what waits is lost, and what was sent last may be."""
        self.is_open = False
        self._connection = None
        self._stop_timer()
        self.dropped += len(self._queue)
        self._groups.update(group for group, _ in self._queue)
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
        if self._urgent:
            self._urgent = max(0, self._urgent - len(batch))
        return batch


class Link:
    """One peer: its two lanes, and what was last wrong with it.

    A link that was made `on_demand` is for a node that is no peer, and ends when nobody has used it for the time of an
    attempt that failed: `when_idle` is called then.
    """

    def __init__(self, peer: int, shared: Collaborators, on_demand: bool, when_idle: Callable[[int], None]) -> None:
        self.peer = peer
        self.on_demand = on_demand
        self.problem: str | None = "not tried yet"
        self.address = self._find(shared)
        """The address where the last attempt went, or the first will go; empty if none was known."""
        self.is_waiting = False
        """Tells whether it waits for the next attempt."""
        self.process = 0
        """The nonce of the process at the other end; 0 while not connected."""
        self.is_refused = False
        """Nobody listened there at the last attempt."""
        self.messages = MessageLane(peer, shared.limits, shared.reports, shared.figures)
        self.snapshots = SnapshotLane(peer, shared)
        self._shared = shared
        self._when_idle = when_idle
        self._is_used = True
        self._nudged = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []

    def keep(self) -> None:
        """Stay, also if nobody uses it: the node has become a peer."""
        self.on_demand = False

    def _find(self, shared: Collaborators) -> str:
        node = shared.nodes.get(self.peer)
        return node.address if node is not None else ""

    def start(self) -> None:
        """Begin to connect."""
        for work in (self._run(), self.snapshots.run()):
            task = asyncio.ensure_future(work)
            task.add_done_callback(report_crash)
            self._tasks.append(task)

    async def close(self) -> None:
        """Give up what waits, and hang up."""
        self.snapshots.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        self.messages.disconnect()

    def nudge(self) -> None:
        """Try again now: the peer has just shown that it is there."""
        self._nudged.set()

    def use(self) -> None:
        """Take note that there was something to send."""
        self._is_used = True

    async def _run(self) -> None:
        """Connect, send until the connection breaks, and try again later, for ever."""
        limits = self._shared.limits
        loop = asyncio.get_running_loop()
        delay = limits.first_retry_seconds
        while self._is_used or not self.on_demand:
            self._is_used = False
            self._nudged.clear()
            began = loop.time()
            error = await self._attempt()
            self.process = 0
            self.is_refused = isinstance(error, ConnectionRefusedError) and error.errno is not None
            self.messages.disconnect()
            self._note(error)
            # Only a connection that lasted is a success: one that is closed at once must not be retried at full speed.
            if loop.time() - began > limits.last_retry_seconds + limits.handshake_seconds:
                delay = limits.first_retry_seconds
            is_refused = isinstance(error, PeerRefusedError) and error.code is not Refusal.BUSY
            pause = limits.refused_retry_seconds if is_refused else delay
            self.is_waiting = True
            with suppress(TimeoutError):
                async with asyncio.timeout(pause * self._shared.random.uniform(0.5, 1.0)):
                    await self._nudged.wait()
            self.is_waiting = False
            delay = min(2 * delay, limits.last_retry_seconds)
        self._when_idle(self.peer)

    async def _attempt(self) -> Exception:
        """Connect and send what comes until the connection has ended; return the reason."""
        self.address = self._find(self._shared)
        if not self.address:
            return ConnectionRefusedError("no address is known")
        try:
            connection, hello = await self._shared.dialer.dial(self.address, self.peer, Lane.MESSAGES)
        except FAILURES as error:
            return error
        self.process = hello.node.nonce
        refusals: list[PeerRefusedError] = []
        try:
            connection.allow(CONTROL_BYTES)
            connection.deliver(lambda kind, body: self._take(connection, refusals, kind, body))
            connection.keep_alive(asks=True)
            for note in self._shared.first_notes():
                connection.write(encode_note(*note))
            self.messages.connect(connection)
            self.is_refused = False
            self._note(None)
            reason = await connection.wait_ended()
            return refusals[0] if refusals else reason
        finally:
            connection.end(ConnectionResetError("hung up"))

    def _take(self, connection: Connection, refusals: list[PeerRefusedError], kind: int, body: bytes) -> int:
        """Take what the peer says over a connection that is there for what this node says."""
        try:
            if kind == Kind.NODES:
                self._shared.nodes.merge(decode_nodes(body))
            elif kind == Kind.GROUP_REFUSED:
                self._shared.reports.group_refused(self.peer, *decode_group_refusal(body))
            elif kind == Kind.REFUSED:
                refusals.append(RefusedByPeerError(*decode_refusal(body)))
                connection.end(refusals[0])
        except FrameError as error:
            self._shared.log.warn(self.peer, f"node {self.peer} answered what makes no sense: {error}")
        return 1

    def _note(self, error: Exception | None) -> None:
        if isinstance(error, PeerRefusedError):
            self._shared.reports.refused(error.code)
        if error is None or isinstance(error, RefusedByPeerError):
            self._shared.verdict(self.peer, None if error is None else error.code)
        problem = describe(error) if error is not None else None
        if problem == self.problem:
            return  # a peer that stays away is not logged at every attempt
        self.problem = problem
        place = self.address or "an unknown address"
        if problem is None:
            self._shared.log.log(logging.INFO, self.peer, f"connected to node {self.peer} at {place}")
        else:
            self._shared.log.warn(self.peer, f"node {self.peer} at {place}: {problem} (trying again)")
