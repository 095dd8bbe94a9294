"""Connection: frames over one connection, in both directions.

Before `deliver` frames are read one by one, as in a handshake; afterwards they are given to a function as they come.
Never more is kept in memory than one frame and what one read of the system brings.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, cast

from pyraft.host.base import forks
from pyraft.host.base.workers import outlive
from pyraft.host.net.frames import FrameError, Kind, encode_frame, split_frame
from pyraft.host.net.limits import Limits
from pyraft.host.net.streams import as_os_error, peer_names
from pyraft.host.net.tcp import abort, cancel_later, unsent_below_tls

WRITE_BUFFER_BYTES: Final = 256 * 1024
"""With more than this unsent, writing pauses."""

_UNSENT_OPTION: Final[int] = getattr(socket, "TCP_NOTSENT_LOWAT", 0)
"""Keeps the system from taking megabytes more, which nothing could overtake any more."""

_BACKLOG_BYTES: Final = 4096
"""Less unsent data is no backlog: a ping that leaves must not count as its own answer."""

_GOODBYE_SECONDS: float = 1.0  # not Final, so that a test can change it in the compiled build too

_WORK_A_TURN: int = 1024
"""After so many messages of one peer the loop's other work comes first."""


class Connection(asyncio.Protocol):
    """One end. It ends itself when frames make no sense, when the peer reads nothing, and when it falls silent."""

    def __init__(self, limits: Limits, longest: int, open_ones: dict[Connection, None]) -> None:
        self.longest = longest
        """The longest frame that is taken, as its `length` counts."""
        self.is_writable = False
        self._on_writable: Callable[[], None] = _nothing
        self._on_made: Callable[[Connection, str], None] | None = None
        self.certificate_names: list[str] = []
        """The names that the peer has proved; none without TLS. They stay when it has hung up: what it said before is
        still read."""
        self.is_authenticated = False
        self._limits = limits
        self._open_ones = open_ones  # in their order; this one is among them from its beginning to its end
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
        """The time when something came last."""
        self.receiving_since = self.heard
        """The time since which `is_receiving` has held, if it does."""
        self._progressed = 0.0
        """The time when the peer was last seen to take data that had to wait for it."""
        self._all_written = 0
        self._had_backlog = False
        self._sent_before = 0
        """Whether data waited when `keep_alive` looked last, and how much had left by then."""
        self._is_tls = False
        self._written = self._written_before = 0
        """Bytes since writing was resumed, and those between that and the time before."""
        self._longest_write = 0
        self._stall: asyncio.TimerHandle | None = None
        self._watch: asyncio.TimerHandle | None = None
        self._goodbye: asyncio.TimerHandle | None = None

    def allow(self, longest: int) -> None:
        """Take frames of up to this length from now on."""
        self.longest = longest

    def when_writable(self, call: Callable[[], None]) -> None:
        """Call `call`, and no earlier one, whenever writing is resumed."""
        if not self._ended.done():
            self._on_writable = call

    def when_made(self, call: Callable[[Connection, str], None]) -> None:
        """Call `call` with this connection and the place of the other side once it is open. A `call` that referred to
        the connection itself would leave a cycle after each failed TLS handshake.
        """
        self._on_made = call

    # -- its beginning

    async def open(self, opening: Awaitable[object]) -> None:
        """Wait for `opening`, which connects this protocol. If that fails, or the caller is cancelled, the connection
        ends, and `wait_ended` returns. Neither loop calls `connection_lost` for every opening that fails.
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
            tasks.clear()  # Its error refers to this frame, which would make a cycle. mypyc has no `del` here.

    def _note_opened(self, task: asyncio.Future[object]) -> None:
        if task.cancelled() or task.exception() is not None:
            self.end(ConnectionResetError("it was not opened"))
            self._loop.call_soon(self.connection_lost, None)  # after the loop has closed the socket

    # -- reading

    async def read(self) -> tuple[int, bytes]:
        """Return the next frame: its kind and body. Raises FrameError or OSError once there can be none any more; after
        a FrameError the connection can only be finished.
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
        """Return the beginning of what has not been read."""
        return bytes(self._buffer[:20])

    def deliver(self, take: Callable[[int, bytes], int]) -> None:
        """Give each frame to `take(kind, body)` from now on, which returns how many messages it held."""
        self._take = take
        self._continue()

    def hold(self) -> None:
        """Deliver no more frames, and read nothing, until `release`."""
        self._is_held = True
        self._pause_reading()

    def release(self) -> None:
        """Deliver frames again, soon."""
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
        """Deliver what has come, in portions that leave the loop to others in between."""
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
        """Drop the receiver once no frame can follow. It refers to this connection, so the two would be a cycle."""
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
        """True if a part of a frame has come, and not all of it."""
        return bool(self._buffer) and not self._is_held

    # -- writing

    def write(self, data: bytes) -> None:
        """Send `data`, whole frames. Lost if the connection has ended, or `finish` was called."""
        if self._transport is not None and not self._is_finished and not self._transport.is_closing():
            self._written += len(data)
            self._all_written += len(data)
            self._longest_write = max(self._longest_write, len(data))
            self._transport.write(data)

    def limit_unsent(self, size: int) -> None:
        """Pause writing with more than `size` bytes unsent, here and again in the system: nothing overtakes those."""
        if self._transport is None or self._transport.is_closing():
            return
        self._transport.set_write_buffer_limits(high=size)
        if _UNSENT_OPTION and (end := self._transport.get_extra_info("socket")) is not None:
            with suppress(OSError):  # the peer may have hung up
                end.setsockopt(socket.IPPROTO_TCP, _UNSENT_OPTION, size)

    async def drain(self) -> None:
        """Wait until there is space for more. Raises OSError or FrameError if the connection has ended."""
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

    # -- its end

    def keep_alive(self, asks: bool) -> None:
        """End the connection when the peer has fallen silent; the side that `asks` sends pings, the other waits."""
        if self._ended.done():
            return
        period = self._limits.ping_seconds
        if self._is_held:  # its pings are not read, and it waits for an answer to them
            self.heard = self._loop.time()
            self.write(encode_frame(Kind.PONG))
        elif self.is_receiving and self._loop.time() - self.heard < period / 2:
            # The peer's pings and answers wait behind its data, so it needs a sign of life that it has not asked for.
            self.write(encode_frame(Kind.PING if asks else Kind.PONG))
        self._note_progress()
        silent = self._loop.time() - max(self.heard, self._progressed)
        if silent > (1.5 if asks else 3.0) * period:
            self.end(TimeoutError(f"no sign of life for {silent:.1f} s"))
            return
        if asks and silent >= period / 2:  # so the answer has a whole period
            self.write(encode_frame(Kind.PING))
        self._watch = self._loop.call_later(period / 2, self.keep_alive, asks)

    def _note_progress(self) -> None:
        """Count it as a sign of life if waiting data has left. Nodes of release 0.2, and clients up to 0.4, give no
        other while a long frame reaches them over a slow link.
        """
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
        """Tell whether nothing can be sent any more."""
        return self._reason is not None or self._ended.done()

    def end(self, reason: Exception) -> None:
        """Hang up at once, without waiting for what is unsent."""
        if self._reason is None:
            self._reason = reason
        # A reason that was raised, as by `read`, has frames that refer to this connection: that would be a cycle.
        self._reason.with_traceback(None)
        if self._ended.done():
            self._ended.result().with_traceback(None)
        if self._transport is not None:
            abort(self._transport)

    def when_ended(self, call: Callable[[Exception], None]) -> None:
        """Call `call` with the reason once it has ended."""
        self._ended.add_done_callback(lambda ended: call(ended.result()))

    async def wait_ended(self) -> Exception:
        """Wait until the connection has ended, and return the reason."""
        return await outlive(self._ended)

    def close(self) -> None:
        """Hang up once everything is sent."""
        if self._transport is not None and not self._transport.is_closing():
            self._transport.close()

    def finish(self, last: bytes = b"") -> None:
        """Send `last` and hang up, but give the peer a second to read it and do so first: a reset could overtake it."""
        if self._transport is None:  # it is not there yet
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

    # -- what the loop calls

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """See asyncio.Protocol."""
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
        if self._reason is not None:  # it was given up before it was there
            self._transport.abort()
        elif self._on_made is not None:
            call, self._on_made = self._on_made, None
            place = transport.get_extra_info("peername")
            call(self, str(place[0] if isinstance(place, tuple) else place or "somewhere"))

    def data_received(self, data: bytes | bytearray | memoryview) -> None:
        """See asyncio.Protocol."""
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
        """See asyncio.Protocol."""
        self.is_writable = False
        self._expect_progress(self._unsent())

    def resume_writing(self) -> None:
        """See asyncio.Protocol."""
        self.is_writable = True
        self._written, self._written_before = 0, self._written
        if self._stall is not None:
            self._stall.cancel()
        self._on_writable()

    def connection_lost(self, exc: Exception | None) -> None:
        """See asyncio.Protocol."""
        if self._ended.done():
            return
        forks.release(self._handle)
        self.is_writable = False
        for timer in (self._stall, self._watch, self._goodbye):
            if timer is not None:
                timer.cancel()
        self._transport = None
        self._open_ones.pop(self, None)
        exc = None if exc is None else as_os_error(exc).with_traceback(None)  # As in `end`.
        self._ended.set_result(self._reason or exc or ConnectionResetError("the peer has closed the connection"))
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)
        self._on_writable = _nothing
        self._forget_receiver()

    def _unsent(self) -> int:
        return self._transport.get_write_buffer_size() if self._transport is not None else 0

    def _expect_progress(self, unsent: int) -> None:
        """End the connection unless less than `unsent` bytes wait after a while. With TLS, what was written before may
        still be under way below, where nobody can count it: it has time to leave, too.
        """
        seconds = self._limits.write_seconds
        if self._is_tls:
            most = 2 * WRITE_BUFFER_BYTES + self._longest_write  # no more can be under way below
            seconds += min(self._written + self._written_before, most) / self._limits.least_snapshot_bytes_per_second
        self._stall = self._loop.call_later(seconds, self._check_progress, unsent)

    def _check_progress(self, before: int) -> None:
        unsent = self._unsent()
        if unsent < before:
            self._expect_progress(unsent)
        else:
            self.end(TimeoutError(f"the peer has read nothing for {self._limits.write_seconds} s"))


def _nothing() -> None:
    """Do nothing: nobody waits to write."""
