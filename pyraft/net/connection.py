"""Sends and receives frames over one connection.

During the handshake, frames are read one by one with `read`. After `deliver` is called, each frame is passed to a
callback as it arrives. At most one frame plus one socket read is buffered.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, cast

from pyraft.net.framing import FrameError, Kind, encode_frame, split_frame
from pyraft.net.limits import Limits
from pyraft.net.streams import as_os_error, peer_names
from pyraft.net.tcp import abort, cancel_later, unsent_below_tls
from pyraft.util import forks
from pyraft.util.workers import outlive

WRITE_BUFFER_BYTES: Final = 256 * 1024
"""Writing pauses while more than this many bytes are unsent."""

_UNSENT_OPTION: Final[int] = getattr(socket, "TCP_NOTSENT_LOWAT", 0)
"""Socket option that keeps the kernel from buffering megabytes of unsent data, which no later frame could overtake."""

_BACKLOG_BYTES: Final = 4096
"""Fewer unsent bytes than this are not a backlog. Otherwise sending a ping would itself count as a sign of life."""

_GOODBYE_SECONDS: float = 1.0  # not Final, so that a test can change it in the compiled build too

_WORK_A_TURN: int = 1024
"""Number of messages from one peer after which the connection yields to the event loop."""


class Connection(asyncio.Protocol):
    """One end of a connection. It closes itself on an invalid frame, or if the peer stops reading or falls silent."""

    def __init__(self, limits: Limits, longest: int, open_ones: dict[Connection, None]) -> None:
        self.longest = longest
        """Maximum `length` field of an accepted frame."""
        self.is_writable = False
        self._on_writable: Callable[[], None] = _nothing
        self._on_made: Callable[[Connection, str], None] | None = None
        self.certificate_names: list[str] = []
        """The names in the peer's verified certificate; empty without TLS. They are kept after the peer disconnects,
        because its buffered frames are still read.
        """
        self.is_authenticated = False
        self._limits = limits
        self._open_ones = open_ones  # ordered set of open connections; contains this one while it is open
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._handle = forks.Handle()
        self._buffer = bytearray()
        self._take: Callable[[int, bytes], int] | None = None
        self._is_continuing = False
        self._is_paused = False
        self._is_held = False
        self._is_finished = False
        self._waiter: asyncio.Future[None] | None = None
        self._reason: Exception | None = None
        self._ended: asyncio.Future[Exception] = self._loop.create_future()
        self.heard = self._loop.time()
        """Loop time at which data was last received."""
        self.receiving_since = self.heard
        """Loop time at which `is_receiving` became true. Meaningful only while it is true."""
        self._progressed = 0.0
        """Loop time at which the peer was last seen to read from a backlog of unsent data."""
        self._all_written = 0
        self._had_backlog = False
        self._sent_before = 0
        """As of the last `keep_alive` check: whether there was a backlog, and the total bytes sent."""
        self._is_tls = False
        self._written = self._written_before = 0
        """Bytes written since writing last resumed, and bytes written between the last two resumptions."""
        self._longest_write = 0
        self._stall: asyncio.TimerHandle | None = None
        self._watch: asyncio.TimerHandle | None = None
        self._goodbye: asyncio.TimerHandle | None = None

    def allow(self, longest: int) -> None:
        """Accept frames of up to `longest` bytes from now on."""
        self.longest = longest

    def when_writable(self, call: Callable[[], None]) -> None:
        """Call `call` whenever writing resumes. It replaces any earlier callback."""
        if not self._ended.done():
            self._on_writable = call

    def when_made(self, call: Callable[[Connection, str], None]) -> None:
        """Call `call(connection, peer_host)` once the connection is open.

        The connection is passed as an argument because a callback that held a reference to it would leave a reference
        cycle after each failed TLS handshake.
        """
        self._on_made = call

    # -- opening

    async def open(self, opening: Awaitable[object]) -> None:
        """Wait for `opening`, which connects this protocol.

        If `opening` fails or the caller is cancelled, the connection ends and `wait_ended` returns. This is handled
        here because the event loops do not call `connection_lost` for every failed opening.
        """
        self._open_ones[self] = None
        tasks = [asyncio.ensure_future(opening)]
        tasks[0].add_done_callback(self._note_opened)
        try:
            await outlive(tasks[0])
        except asyncio.CancelledError:
            self.end(ConnectionResetError("hung up"))
            cancel_later(tasks[0])
            raise
        finally:
            # Avoids a reference cycle: the task's error refers to this stack frame. mypyc has no `del` here.
            tasks.clear()

    def _note_opened(self, task: asyncio.Future[object]) -> None:
        if task.cancelled() or task.exception() is not None:
            self.end(ConnectionResetError("it was not opened"))
            self._loop.call_soon(self.connection_lost, None)  # after the loop has closed the socket

    # -- reading

    async def read(self) -> tuple[int, bytes]:
        """Return the kind and body of the next frame.

        Raises FrameError or OSError once no further frame can be read. After a FrameError, the connection can only be
        closed with `finish`.
        """
        while True:
            frame = self._split()
            if frame is not None:
                return frame
            if self._reason is not None or self._ended.done():
                raise self._reason or self._ended.result()
            self._resume_reading()
            self._waiter = self._loop.create_future()
            try:
                await self._waiter
            finally:
                self._waiter = None

    def peek(self) -> bytes:
        """Return the first 20 unread bytes without consuming them."""
        return bytes(self._buffer[:20])

    def deliver(self, take: Callable[[int, bytes], int]) -> None:
        """Pass each frame to `take(kind, body)` from now on. `take` returns the number of messages in the frame."""
        self._take = take
        self._continue()

    def hold(self) -> None:
        """Deliver no more frames, and read nothing, until `release`."""
        self._is_held = True
        self._pause_reading()

    def release(self) -> None:
        """Undo `hold`: resume delivering frames in the next loop iteration."""
        if self._is_held:
            self._is_held = False
            if not self._is_continuing:
                self._is_continuing = True
                self._loop.call_soon(self._continue)

    def _split(self) -> tuple[int, bytes] | None:
        """Take the next frame out of the buffer; None if it is not there yet. Raises FrameError."""
        found = split_frame(self._buffer, self.longest)
        if found is None:
            return None
        kind, body, end = found
        del self._buffer[:end]
        return kind, body

    def _continue(self) -> None:
        """Deliver the buffered frames in batches, and yield to the event loop between batches."""
        self._is_continuing = False
        work = 0
        while self._buffer and self._take is not None and self._reason is None and not self._is_finished:
            if self._is_held:
                break
            if work >= _WORK_A_TURN:
                self._is_continuing = True
                self._pause_reading()
                self._loop.call_soon(self._continue)
                return
            try:
                frame = self._split()
            except FrameError as error:
                self.end(error)
                return
            if frame is None:
                break
            work += self._take(*frame)
        if not self._is_held:
            self._resume_reading()
        if self._transport is None:
            self._forget_receiver()

    def _forget_receiver(self) -> None:
        """Drop the `deliver` callback once no frame can follow, to break its reference cycle with this connection."""
        if self._ended.done() and not self._is_continuing:
            self._take = None

    def _pause_reading(self) -> None:
        if not self._is_paused and self._transport is not None and not self._transport.is_closing():
            self._is_paused = True
            self._transport.pause_reading()

    def _resume_reading(self) -> None:
        if self._is_paused and self._transport is not None and not self._transport.is_closing():
            self._is_paused = False
            self._transport.resume_reading()

    @property
    def is_receiving(self) -> bool:
        """True while a frame has arrived only in part."""
        return bool(self._buffer) and not self._is_held

    # -- writing

    def write(self, data: bytes) -> None:
        """Send `data`, which holds complete frames. It is dropped if the connection has ended or `finish` was
        called.
        """
        if self._transport is not None and not self._is_finished and not self._transport.is_closing():
            self._written += len(data)
            self._all_written += len(data)
            self._longest_write = max(self._longest_write, len(data))
            self._transport.write(data)

    def limit_unsent(self, size: int) -> None:
        """Limit unsent data to `size` bytes each in the write buffer and the kernel, as later frames queue behind
        it.
        """
        if self._transport is None or self._transport.is_closing():
            return
        self._transport.set_write_buffer_limits(high=size)
        if _UNSENT_OPTION and (end := self._transport.get_extra_info("socket")) is not None:
            with suppress(OSError):  # the peer may have hung up
                end.setsockopt(socket.IPPROTO_TCP, _UNSENT_OPTION, size)

    async def drain(self) -> None:
        """Wait until the connection is writable. Raises OSError or FrameError if it has ended."""
        while not self.is_writable:
            if self._ended.done():
                raise self._ended.result()
            writable = asyncio.Event()
            self.when_writable(writable.set)
            waiting = asyncio.ensure_future(writable.wait())
            try:
                await asyncio.wait((waiting, self._ended), return_when=asyncio.FIRST_COMPLETED)
            finally:
                waiting.cancel()

    # -- keepalive and closing

    def keep_alive(self, asks: bool) -> None:
        """End the connection when the peer falls silent. With `asks`, this side sends pings; otherwise it only
        waits.
        """
        if self._ended.done():
            return
        period = self._limits.ping_seconds
        if self._is_held:  # the peer's pings are not being read, but it waits for a pong
            self.heard = self._loop.time()
            self.write(encode_frame(Kind.PONG))
        elif self.is_receiving and self._loop.time() - self.heard < period / 2:
            # The peer's pings and pongs are queued behind its data, so send it an unsolicited keepalive.
            self.write(encode_frame(Kind.PING if asks else Kind.PONG))
        self._note_progress()
        silent = self._loop.time() - max(self.heard, self._progressed)
        if silent > (1.5 if asks else 3.0) * period:
            self.end(TimeoutError(f"no sign of life for {silent:.1f} s"))
            return
        if asks and silent >= period / 2:  # leaves the peer a full period to answer
            self.write(encode_frame(Kind.PING))
        self._watch = self._loop.call_later(period / 2, self.keep_alive, asks)

    def _note_progress(self) -> None:
        """Treat progress on the send backlog as a sign that the peer is alive, even if it sends no keepalive."""
        backlog = self._unsent()
        if self._is_tls and self._transport is not None:
            backlog += unsent_below_tls(self._transport)
        sent = self._all_written - backlog
        if self._had_backlog and sent > self._sent_before:
            self._progressed = self._loop.time()
        self._had_backlog = backlog >= _BACKLOG_BYTES
        self._sent_before = sent

    @property
    def has_ended(self) -> bool:
        """True once the connection has ended, so that nothing more can be sent."""
        return self._reason is not None or self._ended.done()

    def end(self, reason: Exception) -> None:
        """Abort the connection at once, discarding unsent data."""
        if self._reason is None:
            self._reason = reason
        # If `read` raised the reason, its traceback refers to this connection. Clear it to avoid a reference cycle.
        self._reason.with_traceback(None)
        if self._ended.done():
            self._ended.result().with_traceback(None)
        if self._transport is not None:
            abort(self._transport)

    def when_ended(self, call: Callable[[Exception], None]) -> None:
        """Call `call` with the reason once the connection has ended."""
        self._ended.add_done_callback(lambda ended: call(ended.result()))

    async def wait_ended(self) -> Exception:
        """Wait until the connection has ended, and return the reason."""
        return await outlive(self._ended)

    def close(self) -> None:
        """Close the connection once all buffered data is sent."""
        if self._transport is not None and not self._transport.is_closing():
            self._transport.close()

    def finish(self, last: bytes = b"") -> None:
        """Send `last`, then give the peer a second to read it and disconnect, since a TCP reset could overtake it."""
        if self._transport is None:  # not connected yet
            self.end(ConnectionResetError("hung up"))
        if self.has_ended or self._transport is None:
            return
        self.write(last)
        if self._transport.can_write_eof():
            with suppress(OSError):  # a reset that the loop has not seen yet
                self._transport.write_eof()
        self._is_finished = True
        self._buffer.clear()
        self._resume_reading()
        self._goodbye = self._goodbye or self._loop.call_later(
            _GOODBYE_SECONDS, self.end, ConnectionResetError("hung up")
        )

    # -- asyncio.Protocol callbacks

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Configure the socket, record the peer's certificate names, and call the `when_made` callback."""
        if self._ended.done():
            cast(asyncio.Transport, transport).abort()
            return
        self._transport = cast(asyncio.Transport, transport)
        if (end := transport.get_extra_info("socket")) is not None:
            with suppress(OSError):  # the peer may have hung up
                forks.hold(self._handle, end.fileno())
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                if _UNSENT_OPTION:
                    end.setsockopt(socket.IPPROTO_TCP, _UNSENT_OPTION, WRITE_BUFFER_BYTES)
        self._transport.set_write_buffer_limits(high=WRITE_BUFFER_BYTES)
        self.is_writable = True
        names = peer_names(transport)
        self.is_authenticated, self.certificate_names = names is not None, names or []
        self._is_tls = transport.get_extra_info("sslcontext") is not None
        self._open_ones[self] = None
        if self._reason is not None:  # `end` was called before the connection was established
            self._transport.abort()
        elif self._on_made is not None:
            call, self._on_made = self._on_made, None
            place = transport.get_extra_info("peername")
            call(self, str(place[0] if isinstance(place, tuple) else place or "somewhere"))

    def data_received(self, data: bytes | bytearray | memoryview) -> None:
        """Buffer `data` and deliver the frames, or wake `read`. Pause reading if there is no consumer."""
        self.heard = self._loop.time()
        if self._is_finished:
            return
        if not self._buffer:
            self.receiving_since = self.heard
        self._buffer += data
        if self._take is not None:
            if not self._is_continuing:
                self._continue()
        elif self._waiter is not None:
            if not self._waiter.done():
                self._waiter.set_result(None)
        else:
            self._pause_reading()

    def pause_writing(self) -> None:
        """Mark the connection as not writable, and start the write timeout."""
        self.is_writable = False
        self._expect_progress(self._unsent())

    def resume_writing(self) -> None:
        """Mark the connection as writable, cancel the write timeout, and call the `when_writable` callback."""
        self.is_writable = True
        self._written, self._written_before = 0, self._written
        if self._stall is not None:
            self._stall.cancel()
        self._on_writable()

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancel the timers, record why the connection ended, and wake the waiters."""
        if self._ended.done():
            return
        forks.release(self._handle)
        self.is_writable = False
        for timer in (self._stall, self._watch, self._goodbye):
            if timer is not None:
                timer.cancel()
        self._transport = None
        self._open_ones.pop(self, None)
        exc = None if exc is None else as_os_error(exc).with_traceback(None)  # avoids a reference cycle
        self._ended.set_result(self._reason or exc or ConnectionResetError("the peer has closed the connection"))
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)
        self._on_writable = _nothing
        self._forget_receiver()

    def _unsent(self) -> int:
        return self._transport.get_write_buffer_size() if self._transport is not None else 0

    def _expect_progress(self, unsent: int) -> None:
        """Start a timer that ends the connection unless the backlog has dropped below `unsent` bytes by then.

        With TLS, earlier writes may still be buffered below the TLS layer, where they cannot be counted. The timeout is
        extended by the time needed to send them.
        """
        seconds = self._limits.write_seconds
        if self._is_tls:
            most = 2 * WRITE_BUFFER_BYTES + self._longest_write  # upper bound on the data buffered below TLS
            seconds += min(self._written + self._written_before, most) / self._limits.least_snapshot_bytes_per_second
        self._stall = self._loop.call_later(seconds, self._check_progress, unsent)

    def _check_progress(self, before: int) -> None:
        unsent = self._unsent()
        if unsent < before:
            self._expect_progress(unsent)
        else:
            self.end(TimeoutError(f"the peer has read nothing for {self._limits.write_seconds} s"))


def _nothing() -> None:
    """Do nothing. This is the default `when_writable` callback."""
