"""The interface for byte streams between nodes. The default is `TcpStreams`; `Host.open(streams=...)` takes another.

Framing, identity checks, retries and the resumption of snapshots are built on top of this interface.
`rafttest.streams.check_streams` tests an implementation.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any, Final, Protocol

ProtocolFactory = Callable[[], asyncio.Protocol]

_PIECE_BYTES: Final = 256 * 1024
_GOODBYE_SECONDS: Final = 1.0


class StreamServer(Protocol):
    """A listening server, as returned by `Streams.listen`."""

    @property
    def address(self) -> str:
        """The address that the server listens on, as `host:port`. If port 0 was requested, this shows the actual
        port.
        """
        ...

    async def close(self) -> None:
        """Stop listening, and free the server's address. An implementation may also close the streams it has
        accepted.
        """
        ...


class Streams(Protocol):
    """The interface for a custom network between nodes. It opens and accepts ordered byte streams.

    The methods resemble asyncio's `create_connection` and `create_server`. For each stream, call `protocol_factory()`,
    and drive the protocol as an asyncio transport would, with flow control in both directions. `run_stream` does this
    for you, given a read and a write function. A stream that is not being read must not block other streams, because
    heartbeats and snapshots travel on separate ones.

    If you authenticate peers, the transport's `get_extra_info("peer_names")` must return the peer's verified names, or
    its `get_extra_info("peercert")` must contain them as DNS names. Node N must then have the name `node-N`. If
    `HostOptions.tls` is set, its `node_name` defines that name, and a stream without names is refused.
    """

    async def connect(self, address: str, protocol_factory: ProtocolFactory) -> None:
        """Open a byte stream to another node, and return after calling the protocol's `connection_made`. The host may
        cancel this call.

        Args:
            address: The other node's address, as `host:port`.
            protocol_factory: A function without arguments that returns the asyncio protocol for the stream.

        Raises:
            OSError: The stream cannot be opened.
            ConnectionRefusedError: Raise this with an `errno` only if nothing listens at the address. The host then
                considers that node dead, and elects a new leader without waiting for a timeout.
        """
        ...

    async def listen(self, address: str, protocol_factory: ProtocolFactory) -> StreamServer:
        """Start accepting streams from other nodes, and return the listening server.

        Args:
            address: The address to listen on, as `host:port`.
            protocol_factory: A function without arguments that returns the asyncio protocol for each stream.

        Raises:
            OSError: The address is in use.
        """
        ...


def peer_names(transport: asyncio.BaseTransport) -> list[str] | None:
    """Return the peer's verified names, or None if the stream is not authenticated."""
    if (names := transport.get_extra_info("peer_names")) is not None:
        return list(names)
    if certificate := transport.get_extra_info("peercert"):
        return [name for kind, name in certificate.get("subjectAltName", ()) if kind == "DNS"]
    return None


def as_os_error(error: Exception) -> OSError:
    """Convert a stream's error to OSError, since network libraries raise their own exception types."""
    return error if isinstance(error, OSError) else ConnectionResetError(f"the stream has failed: {error!r}")


async def run_stream(
    protocol: asyncio.Protocol,
    read: Callable[[], Awaitable[bytes]],
    write: Callable[[bytes], Awaitable[object]],
    *,
    write_eof: Callable[[], Awaitable[object]] | None = None,
    peername: str = "",
    peer_names: Sequence[str] | None = None,
) -> None:
    """Act as the asyncio transport for a protocol, using your functions to read and write bytes.

    The call returns when the stream has ended; you then close the underlying connection. An exception in one of your
    functions ends the stream, and is raised from this call unless it is an `OSError`.

    Args:
        protocol: The result of `protocol_factory()`. Its `connection_made` is called before anything is awaited.
        read: Returns the next bytes, or `b""` at the end of the stream.
        write: Sends the given bytes, at most 256 KiB. It must wait while the peer has no room for them.
        write_eof: Tells the peer that no more data follows. Pass it if closing would drop data that is still in
            transit.
        peername: The peer's address.
        peer_names: The peer's verified names, if you authenticate peers.

    Example:
        ```python
        await run_stream(protocol_factory(), read, write, peer_names=["node-2"])
        ```
    """
    transport = _Relay(protocol, {"peername": peername, "peer_names": peer_names})
    protocol.connection_made(transport)
    tasks = [
        asyncio.ensure_future(transport.read_all(read)),
        asyncio.ensure_future(transport.write_all(write, write_eof)),
    ]
    for task in tasks:
        task.add_done_callback(transport.end_on_error)
    try:
        await transport.ended.wait()
    finally:
        transport.abort()
        for task in tasks:
            task.cancel()
        protocol.connection_lost(transport.error)
        await asyncio.wait(tasks)
    if transport.error is not None and not isinstance(transport.error, OSError):
        raise transport.error


class _Relay(asyncio.Transport):
    """The transport of `run_stream`: a buffer, and two coroutines that move bytes."""

    def __init__(self, protocol: asyncio.Protocol, extra: dict[str, Any]) -> None:
        super().__init__(extra)
        self.ended = asyncio.Event()
        self.error: Exception | None = None
        self._protocol = protocol
        self._unsent = bytearray()
        self._high = self._low = _PIECE_BYTES
        self._is_full = self._is_closing = False
        self._has_work = asyncio.Event()
        self._has_eof = asyncio.Event()
        self._may_read = asyncio.Event()
        self._may_read.set()

    async def read_all(self, read: Callable[[], Awaitable[bytes]]) -> None:
        while data := await read():
            await self._may_read.wait()
            if not self._is_closing:
                self._protocol.data_received(data)
        await self._may_read.wait()
        self._has_eof.set()
        if not self._is_closing:
            self._protocol.eof_received()
            self.close()

    async def write_all(
        self, write: Callable[[bytes], Awaitable[object]], write_eof: Callable[[], Awaitable[object]] | None
    ) -> None:
        while self._unsent or not self._is_closing:
            if not self._unsent:
                self._has_work.clear()
                await self._has_work.wait()
                continue
            piece = bytes(self._unsent[:_PIECE_BYTES])
            await write(piece)
            del self._unsent[: len(piece)]
            if self._is_full and len(self._unsent) <= self._low:
                self._is_full = False
                self._protocol.resume_writing()
        if write_eof is not None:
            await write_eof()
            with suppress(TimeoutError):
                async with asyncio.timeout(_GOODBYE_SECONDS):
                    await self._has_eof.wait()
        self.abort()

    def end_on_error(self, task: asyncio.Task[None]) -> None:
        error = asyncio.CancelledError() if task.cancelled() else task.exception()
        if error is not None and not self.ended.is_set():
            self.error = error if isinstance(error, Exception) else ConnectionResetError("the stream was cancelled")
            self.abort()

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self._is_closing:
            return
        self._unsent += data
        self._has_work.set()
        if not self._is_full and len(self._unsent) > self._high:
            self._is_full = True
            self._protocol.pause_writing()

    def get_write_buffer_size(self) -> int:
        return len(self._unsent)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._high = _PIECE_BYTES if high is None else high
        self._low = self._high // 4 if low is None else low

    def can_write_eof(self) -> bool:
        return False

    def pause_reading(self) -> None:
        if not self._is_closing:
            self._may_read.clear()

    def resume_reading(self) -> None:
        self._may_read.set()

    def is_closing(self) -> bool:
        return self._is_closing

    def close(self) -> None:
        self._is_closing = True
        self._has_work.set()
        self._may_read.set()

    def abort(self) -> None:
        self._is_closing = True
        self.ended.set()
