"""A proxy network between the nodes that can cut links, slow them, and stall a snapshot transfer.

    node 1 ───> entrance (proxy port) of node 2 ───> port at which node 2 listens

Each node advertises its entrance, so all peer traffic passes through here. A connection's first frame names the caller
and the purpose (docs/contributing/wire.md). A "way" is one direction between two nodes; a connection has two.

A cut way holds data back without losing it: as with TCP, the data arrives once the way reopens, unless an end has given
up. Clients are never cut off, so they also reach a node that does not yet know it is isolated.
"""

from __future__ import annotations

import asyncio
import socket
import struct
from collections import deque
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final, cast

from pyraft.host.support import Lane, decode_hello
from pyraft.net.framing import HELLO_BYTES, Kind, split_frame

LOOPBACK: Final = "127.0.0.1"

Way = tuple[int, int]
"""One direction of a link: (sender id, receiver id)."""

_HEADER: Final = struct.Struct("!IIB")
_MAX_WAITING: Final = 1 << 20
"""Maximum bytes buffered in one direction before the sender is blocked."""
_LOOK_AGAIN_SECONDS: Final = 0.02


@dataclass(frozen=True)
class Slowness:
    """A link's delay in seconds and its rate in bytes per second."""

    delay: float = 0.0
    rate: float = float("inf")


@dataclass(eq=False)
class Trap:
    """Stalls the next snapshot to node `to` before chunk `piece` (from 1), so that it is caught mid-transfer."""

    to: int
    piece: int
    caught: asyncio.Event = field(default_factory=asyncio.Event)
    sender: int = 0
    end: _End | None = None

    def break_off(self) -> None:
        """Break the connection of the snapshot that was caught."""
        if self.end is not None:
            self.end.abort()

    def release(self) -> None:
        """Let the stalled snapshot continue."""
        if self.end is not None:
            self.end.trap = None
            self.end.push()


class Links:
    """All links of a cluster. To be used within a running event loop."""

    def __init__(self) -> None:
        self.ends: set[_End] = set()
        self.traps: list[Trap] = []
        self._cuts: list[frozenset[Way]] = []
        self._slow: list[tuple[frozenset[Way], Slowness]] = []
        self._entrances: dict[int, tuple[socket.socket, asyncio.Task[None]]] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    async def close(self) -> None:
        """Abort all connections and stop accepting new ones."""
        tasks = [*self._tasks, *(accepting for _, accepting in self._entrances.values())]
        for id in list(self._entrances):
            self.close_entrance(id)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for end in list(self.ends):
            end.abort()
        await asyncio.sleep(0)

    # -- entrances

    def open_entrance(self, id: int, port: int) -> int:
        """Open a proxy port for node `id`, which listens at `port`, and return it. Closes any earlier one."""
        self.close_entrance(id)
        listening = socket.create_server((LOOPBACK, 0), backlog=128)
        listening.setblocking(False)
        self._entrances[id] = listening, asyncio.create_task(self._accept(listening, id, port))
        return int(listening.getsockname()[1])

    def close_entrance(self, id: int) -> None:
        """Stop accepting connections to node `id`; open connections remain."""
        if id in self._entrances:
            listening, accepting = self._entrances.pop(id)
            accepting.cancel()
            listening.close()

    async def _accept(self, listening: socket.socket, id: int, port: int) -> None:
        loop = asyncio.get_running_loop()
        while True:
            accepted, _ = await loop.sock_accept(listening)
            await loop.connect_accepted_socket(lambda: _Caller(self, id, port), accepted)

    def connect(self, caller: _End, way: Way, port: int) -> None:
        """Connect `caller` to `port` once the direction `way` is not cut."""
        task = asyncio.create_task(self._connect(caller, way, port))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _connect(self, caller: _End, way: Way, port: int) -> None:
        while not self.is_open(way):
            await asyncio.sleep(_LOOK_AGAIN_SECONDS)
        try:
            _, called = await asyncio.get_running_loop().create_connection(lambda: _End(self), LOOPBACK, port)
        except OSError:  # the node is down
            caller.abort()
            return
        called.join(caller, way[::-1])
        caller.join(called, way)

    # -- faults

    def is_open(self, way: Way) -> bool:
        """Return True if the direction `way` is not cut."""
        return not any(way in cut for cut in self._cuts)

    @property
    def closed_ways(self) -> frozenset[Way]:
        """All (sender, receiver) directions that are currently cut."""
        return frozenset().union(*self._cuts)

    @contextmanager
    def cut(self, ways: Collection[Way]) -> Iterator[None]:
        """Block traffic in the directions `ways` during a `with` block."""
        cut = frozenset(ways)
        self._cuts.append(cut)
        try:
            yield
        finally:
            self._cuts.remove(cut)
            for end in list(self.ends):
                end.push()

    @contextmanager
    def slow(self, ways: Collection[Way], slowness: Slowness) -> Iterator[None]:
        """Slow traffic in the directions `ways` during a `with` block."""
        slow = frozenset(ways), slowness
        self._slow.append(slow)
        try:
            yield
        finally:
            self._slow.remove(slow)

    @contextmanager
    def trap(self, to: int, piece: int) -> Iterator[Trap]:
        """Stall the next snapshot to node `to` until the `with` block ends."""
        trap = Trap(to, piece)
        self.traps.append(trap)
        try:
            yield trap
        finally:
            self.traps.remove(trap)
            trap.release()

    def slowness(self, way: Way) -> Slowness:
        """Return the current delay and rate of the direction `way`."""
        return next((slowness for ways, slowness in self._slow if way in ways), _FAST)


_FAST: Final = Slowness()


class _End(asyncio.Protocol):
    """One end of a proxied connection. Incoming data is queued until it may be forwarded to the other end."""

    transport: asyncio.Transport

    def __init__(self, links: Links) -> None:
        self.trap: Trap | None = None
        self._links = links
        self._other: _End | None = None
        self._way: Way = (0, 0)
        self._waiting: deque[tuple[float, bytes]] = deque()
        """Queued chunks as (earliest forwarding time, data)."""
        self._size = 0
        self._last = 0.0
        self._pieces: _Pieces | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._has_ended = False
        self._is_full = False
        """True while this end's write buffer is full, because its node reads too slowly."""

    def join(self, other: _End, way: Way) -> None:
        """Start forwarding this end's incoming data to `other`."""
        self._other = other
        self._way = way
        self.push()

    def look_for_pieces(self) -> None:
        """Mark this connection as carrying a snapshot, and count its chunks."""
        self._pieces = _Pieces()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Store the transport and register this end."""
        self.transport = cast(asyncio.Transport, transport)  # uvloop's transports are not subclasses
        self._links.ends.add(self)

    def data_received(self, data: bytes) -> None:
        """Queue `data` with the link's delay, and check the snapshot traps."""
        slowness = self._links.slowness(self._way)
        self._last = max(self._last, asyncio.get_running_loop().time() + slowness.delay) + len(data) / slowness.rate
        self._waiting.append((self._last, data))
        self._size += len(data)
        if self._size > _MAX_WAITING:
            self.transport.pause_reading()
        if self._pieces is not None:
            self._pieces.read(data)
            self._look_at_traps(self._pieces.count)
        self.push()

    def _look_at_traps(self, pieces: int) -> None:
        for trap in self._links.traps:
            if trap.to == self._way[1] and pieces >= trap.piece and not trap.caught.is_set():
                trap.sender = self._way[0]
                trap.end = self
                self.trap = trap
                trap.caught.set()

    def push(self) -> None:
        """Forward the queued data that is due, unless the link is cut or stalled."""
        if self._other is None or self.trap is not None or not self._links.is_open(self._way):
            return
        way_out = self._other.transport
        loop = asyncio.get_running_loop()
        while self._waiting and self._waiting[0][0] <= loop.time() and not self._other._is_full:
            _, data = self._waiting.popleft()
            self._size -= len(data)
            if not way_out.is_closing():
                way_out.write(data)
        if self._size <= _MAX_WAITING and not self._has_ended:
            self.transport.resume_reading()
        if self._waiting and self._timer is None and not self._other._is_full:
            self._timer = loop.call_at(self._waiting[0][0], self._wake)
        elif not self._waiting and self._has_ended:
            self._links.ends.discard(self)
            way_out.close()

    def _wake(self) -> None:
        self._timer = None
        self.push()

    def connection_lost(self, error: Exception | None) -> None:
        """Close the other end once the queued data has been forwarded."""
        self._has_ended = True
        if self._other is None:
            self._links.ends.discard(self)
        self.push()

    def pause_writing(self) -> None:
        """Stop forwarding data to this end."""
        self._is_full = True

    def resume_writing(self) -> None:
        """Resume forwarding data to this end."""
        self._is_full = False
        if self._other is not None:
            self._other.push()

    def abort(self) -> None:
        """Break the connection, at both ends."""
        self.transport.abort()
        if self._other is not None:
            self._other.transport.abort()


class _Caller(_End):
    """The end facing the node that opened the connection. The first frame identifies that node."""

    def __init__(self, links: Links, called: int, port: int) -> None:
        super().__init__(links)
        self._called = called
        self._port = port
        self._first: bytearray | None = bytearray()

    def data_received(self, data: bytes) -> None:
        """Identify the caller from the first frame, then queue `data`."""
        if self._first is not None:
            self._first += data
            frame = split_frame(self._first, HELLO_BYTES)
            if frame is None:
                return
            _, body, _ = frame
            lane, hello = decode_hello(body)
            self._way = (hello.node.id, self._called)
            if lane is Lane.SNAPSHOT:
                self.look_for_pieces()
            self._links.connect(self, self._way, self._port)
            data, self._first = bytes(self._first), None
        super().data_received(data)


class _Pieces:
    """Counts the snapshot chunks that have started in a stream of frames."""

    def __init__(self) -> None:
        self.count = 0
        self._head = b""
        self._skipped = 0
        """Bytes of a frame that are still to come."""

    def read(self, data: bytes) -> None:
        """Consume the next bytes of the stream."""
        at = 0
        while at < len(data):
            if self._skipped:
                step = min(self._skipped, len(data) - at)
                self._skipped -= step
                at += step
                continue
            step = _HEADER.size - len(self._head)
            self._head += data[at : at + step]
            at += step
            if len(self._head) == _HEADER.size:
                length, _, kind = _HEADER.unpack(self._head)
                self._skipped = length - 1
                self._head = b""
                self.count += kind == Kind.PIECE
