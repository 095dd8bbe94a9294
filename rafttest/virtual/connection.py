"""End: one end of a simulated TCP connection, as an asyncio transport."""

from __future__ import annotations

import asyncio
import errno
from collections import deque
from collections.abc import Callable
from contextvars import copy_context
from typing import Any, Final, Protocol

from rafttest.virtual.loop import VirtualLoop
from rafttest.virtual.process import Process, outside

Place = tuple[str, int]

OUTSIDE: Final = 0
"""The machine number for code that runs outside any simulated process."""
_HIGH_WATER_BYTES: Final = 1 << 16


class _Network(Protocol):
    """What an end needs from `VirtualNetwork`."""

    loop: VirtualLoop
    most_unsent: int
    note: Callable[[str], None]

    def carry(self, end: End, data: bytes | None) -> None: ...

    def reset(self, end: End) -> None: ...


class End(asyncio.Transport):
    """One end of a simulated TCP connection. It is hashed by `serial`, so that sets of ends have a fixed order."""

    def __init__(self, network: _Network, process: Process | None, place: Place, serial: int) -> None:
        super().__init__()
        self.machine = process.machine if process is not None else OUTSIDE
        self.process = process
        self.place = place
        self.other: End = self
        self.protocol: Any = None
        self.extra_info: dict[str, Any] = {}
        self.unsent = 0
        """The number of bytes written that the other end has not yet read."""
        self.last_arrival = 0.0
        self.is_gone = False
        """True once this end can no longer send or receive."""
        self.on_lost: Callable[[], object] | None = None
        """Called after the protocol's `connection_lost`."""
        self._serial = serial
        self._network = network
        self._loop = network.loop
        self._context = outside()
        self._inbox: deque[bytes | None] = deque()
        """Received data that the protocol has not read yet. None marks the end of the stream."""
        self._is_reading = True
        self._has_finished = False
        self._is_closing = False
        self._limits = (_HIGH_WATER_BYTES // 4, _HIGH_WATER_BYTES)
        self._high = _HIGH_WATER_BYTES
        self._is_full = False

    def __hash__(self) -> int:
        return self._serial

    def attach(self, protocol: Any) -> None:
        """Deliver incoming data to `protocol`, running its callbacks in the caller's context."""
        self.protocol = protocol
        self._context = copy_context()
        protocol.connection_made(self)
        if self.is_gone:
            self._loop.call_soon(self._lose, reset_by_peer())
        elif self._inbox:
            self._loop.call_soon(self._read)

    # -- for the protocol

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self.extra_info.get(name, default)

    def get_protocol(self) -> Any:
        return self.protocol

    def set_protocol(self, protocol: Any) -> None:
        self.protocol = protocol

    def is_closing(self) -> bool:
        return self._is_closing

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Set the high-water mark, capped by the network's `most_unsent`. `low` has no effect."""
        self._high = min(high or _HIGH_WATER_BYTES, self._network.most_unsent)
        if high is None:
            high = _HIGH_WATER_BYTES if low is None else 4 * low
        self._limits = (high // 4 if low is None else low, high)

    def get_write_buffer_limits(self) -> tuple[int, int]:
        return self._limits

    def get_write_buffer_size(self) -> int:
        """Return the number of bytes written that the other end has not yet read."""
        return self.unsent

    def can_write_eof(self) -> bool:
        return True

    def write(self, data: Any) -> None:
        if not isinstance(data, bytes | bytearray | memoryview):
            raise TypeError(f"data is a {type(data).__name__}; expected bytes")
        if self._has_finished and not self._is_closing:
            raise RuntimeError("Cannot call write() after write_eof()")
        if self._is_closing or not data or not self._may_act():
            return
        data = bytes(data)
        self.unsent += len(data)
        self._network.carry(self, data)
        if self.unsent > self._high and not self._is_full:
            self._is_full = True
            self._network.note("writers paused")
            self.protocol.pause_writing()

    def write_eof(self) -> None:
        if not self._has_finished and self._may_act():
            self._has_finished = True
            self._network.carry(self, None)

    def pause_reading(self) -> None:
        self._is_reading = False

    def resume_reading(self) -> None:
        self._is_reading = True
        if self._inbox:
            self._loop.call_soon(self._read, context=self._context)

    def is_reading(self) -> bool:
        return self._is_reading and not self._is_closing

    def close(self) -> None:
        """Close the connection. Data already written still arrives."""
        if not self._is_closing:
            self.write_eof()
            self._lose(None)

    def abort(self) -> None:
        """Reset the connection. Data already written may be lost."""
        if not self._is_closing:
            if self._may_act():
                self._network.reset(self)
            self._lose(None)

    def _may_act(self) -> bool:
        return not self.is_gone and (self.process is None or self.process.call_system())

    # -- for the network

    def arrive(self, data: bytes | None) -> None:
        """Receive `data` from the network; None means end of stream."""
        if self.is_gone or self._is_closing:
            return
        self._inbox.append(data)
        if self.protocol is not None and self._is_reading:
            self._loop.call_soon(self._read, context=self._context)

    def lose(self, error: Exception) -> None:
        """Break the connection, and report `error` to the protocol."""
        self.is_gone = True
        if not self._is_closing and self.protocol is not None:
            self._loop.call_soon(self._lose, error, context=self._context)

    def _lose(self, error: Exception | None) -> None:
        if self._is_closing:
            return
        self._is_closing = True
        self._inbox.clear()
        if self.protocol is not None:
            self._loop.call_soon(self._report_loss, error, context=self._context)

    def _report_loss(self, error: Exception | None) -> None:
        try:
            self.protocol.connection_lost(error)
        finally:
            if self.on_lost is not None:
                self.on_lost()

    def _read(self) -> None:
        """Pass the received data to the protocol. As in asyncio, an exception in the protocol ends the connection."""
        try:
            while self._inbox and self._is_reading and not self._is_closing:
                data = self._inbox.popleft()
                if data is None:
                    if not self.protocol.eof_received():
                        self.close()
                    return
                if isinstance(self.protocol, asyncio.BufferedProtocol):
                    self._fill_buffer(data)
                else:
                    self.other.arrived(len(data))
                    self.protocol.data_received(data)
        except Exception as error:
            self.write_eof()
            self._lose(error)
            raise

    def _fill_buffer(self, data: bytes) -> None:
        with memoryview(self.protocol.get_buffer(-1)) as buffer:
            size = min(len(buffer), len(data))
            buffer[:size] = data[:size]
        if not size:
            raise RuntimeError("get_buffer() returned an empty buffer")
        if size < len(data):
            self._inbox.appendleft(data[size:])
        self.other.arrived(size)
        self.protocol.buffer_updated(size)

    def arrived(self, size: int) -> None:
        """Record that the other end has read `size` bytes."""
        self.unsent -= size
        if self._is_full and self.unsent <= self._high // 4:
            self._is_full = False
            if not self._is_closing:
                self._loop.call_soon(self._resume, context=self._context)

    def _resume(self) -> None:
        if not self._is_closing and not self._is_full:
            self.protocol.resume_writing()


def reset_by_peer() -> ConnectionResetError:
    return ConnectionResetError(errno.ECONNRESET, "connection reset by peer")
