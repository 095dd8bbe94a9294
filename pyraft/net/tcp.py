"""The default `Streams`: TCP, with or without TLS."""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Awaitable, Callable
from typing import Any, Final

from pyraft.net.handshake_queue import HandshakeQueue
from pyraft.net.limits import Limits
from pyraft.net.open_ports import is_loopback
from pyraft.net.problems import describe, report_crash
from pyraft.net.quiet_log import QuietLog
from pyraft.net.resolver import Resolver, Target, join_address, listening_target, split_address
from pyraft.net.streams import ProtocolFactory, StreamServer
from pyraft.net.tls import TlsFiles, explain
from pyraft.user_input import escaped_logger
from pyraft.util import forks, native, open_files
from pyraft.util.system import System
from pyraft.util.workers import outlive

logger = escaped_logger("pyraft.host")

_BACKLOG: Final = 128
_MAX_TARGETS: Final = 4
"""How many addresses of a name share the handshake timeout."""
_ACCEPT_AGAIN_SECONDS: Final = 0.5
_TURNS_TO_OPEN: Final = 4
"""Maximum number of iterations that the event loop needs to take over a connected socket."""


class TcpStreams:
    """The default network between nodes, which implements `Streams` over TCP with optional TLS.

    `listen` calls `check_address` with the resolved `ip:port` before it binds, so an exception keeps the port closed.

    Raises:
        OSError: The files in `tls` are missing, or do not match each other.
    """

    _is_for_clients = False

    def __init__(
        self,
        tls: TlsFiles | None = None,
        limits: Limits = Limits(),  # noqa: B008 (a frozen value)
        *,
        system: System | None = None,
        log: QuietLog | None = None,
        check_address: Callable[[str], None] | None = None,
    ) -> None:
        self.is_authenticated = tls is not None
        self._limits = limits
        self._check_address = check_address
        self._system = system or System()
        self._log = log or QuietLog(logger)
        self._client_context = tls.renewing_context(is_server=False) if tls is not None else None
        self._server_context = tls.renewing_context(is_server=True) if tls is not None else None
        self._resolver = Resolver(limits.lookups)

    async def connect(self, address: str, protocol_factory: ProtocolFactory) -> None:
        """Open a TCP connection to another node.

        If the host name resolves to several IP addresses, they are tried in order until one accepts. Each attempt gets
        a share of the handshake timeout.

        Args:
            address: The other node's address, as `host:port`.
            protocol_factory: A function without arguments that returns the asyncio protocol for the connection.
        """
        *others, last = (await self._resolver.resolve(*split_address(address)))[:_MAX_TARGETS]
        for target in others:
            try:
                async with asyncio.timeout(self._limits.handshake_seconds / (len(others) + 1)):
                    end = await self._reach(target)
                break
            except OSError:
                continue
        else:
            end = await self._reach(last)
        context = self._client_context
        name = None if context is None else ""
        loop = asyncio.get_running_loop()
        await _take_over(loop.create_connection(protocol_factory, sock=end, ssl=context, server_hostname=name))

    async def _reach(self, target: Target) -> socket.socket:
        family, place = target
        end = self._system.make_socket(family)
        try:
            end.setblocking(False)
            await asyncio.get_running_loop().sock_connect(end, place)
        except BaseException:
            end.close()
            raise
        return end

    async def listen(self, address: str, protocol_factory: ProtocolFactory) -> StreamServer:
        """Start accepting TCP connections, and return the listening server.

        Args:
            address: The address to listen on, as `host:port`. If the host name resolves to several IP addresses, the
                first IPv4 address is preferred.
            protocol_factory: A function without arguments that returns the asyncio protocol for each connection.

        Raises:
            OSError: The address cannot be bound.
        """
        host, port = split_address(address)
        family, place = await listening_target(host, port)
        if self._check_address is not None:
            self._check_address(join_address(place[0], port))
        try:
            server = TcpServer(
                family,
                place,
                protocol_factory,
                self._server_context,
                self._log,
                self._limits,
                self._system,
                is_for_clients=self._is_for_clients,
            )
        except OSError as error:
            raise OSError(error.errno, f"cannot listen at {address}: {error.strerror}") from error
        server.address = join_address(host, server.place[1])
        bound = f"{server.place[0]}:{server.place[1]}"
        if is_loopback(bound) and not is_loopback(server.address):  # Debian maps the hostname to 127.0.1.1
            self._log.warn(
                0,
                f"{host} is {server.place[0]} on this machine, so no other machine reaches the port {server.address}. "
                "If one must, listen at 0.0.0.0 or at the machine's IP address, or correct /etc/hosts",
            )
        return server


class ClientPortStreams(TcpStreams):
    """The `TcpStreams` of a client port, whose connections leave the process's last file descriptors to the log."""

    _is_for_clients = True


class TcpServer:
    """A server on one address from `getaddrinfo`, used for all ports of a node, including HTTP. Raises OSError.

    A connection has `limits.handshake_seconds` from its accept to finish the TLS handshake. With `limits.handshakes` in
    progress, the oldest is dropped. A forked child keeps none of the sockets. With `is_one_family`, `::` is IPv6 only.

    If `handshake_room` returns a number above `limits.handshakes`, that many handshakes may be in progress, as long as
    the process has file descriptors to spare. With `is_for_clients`, a new connection is closed at once if it has one
    of the last descriptors, which the log needs.

    Except on Windows, a server with `handshake_room` begins at most four handshakes per iteration of the event loop.
    A client then has `limits.handshake_seconds` to send its first bytes, and as long again once its handshake begins.
    """

    def __init__(
        self,
        family: socket.AddressFamily,
        place: tuple[Any, ...],
        protocol_factory: ProtocolFactory,
        context: ssl.SSLContext | None,
        log: QuietLog,
        limits: Limits = Limits(),  # noqa: B008 (a frozen value)
        system: System | None = None,
        *,
        is_one_family: bool = False,
        is_for_clients: bool = False,
        handshake_room: Callable[[], int] | None = None,
    ) -> None:
        listening = (system or System()).make_socket(family)
        try:
            native.allow_rebinding(listening)
            if is_one_family and family == socket.AF_INET6:
                listening.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            listening.bind(place)
            listening.listen(_BACKLOG)
            listening.setblocking(False)
        except BaseException:
            listening.close()
            raise
        self.place: tuple[str, int] = listening.getsockname()[:2]
        self.address = join_address(*self.place)
        self._socket: socket.socket | None = listening
        self._protocol_factory = protocol_factory
        self._context = context
        self._limits = limits
        self._log = log
        self._is_for_clients = is_for_clients
        self._handshake_room = handshake_room
        is_paced = context is not None and handshake_room is not None
        self._queue = HandshakeQueue(limits.handshake_seconds) if is_paced else None
        self._is_paused = False
        self._end_watch: Callable[[], object] | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._opening: dict[asyncio.Task[None], None] = {}  # the oldest first
        forks.own(self)
        self._listen()

    def pause(self, is_paused: bool) -> None:
        """Pause or resume accepting. While paused, new connections wait in the listen backlog."""
        if is_paused != self._is_paused and self._socket is not None:
            self._is_paused = is_paused
            self._unwatch()
            self._listen()

    def accept_last(self) -> None:
        """Accept the connections in the listen backlog, then stop listening. Running handshakes continue."""
        for _ in range(2 * _BACKLOG):
            if self._socket is None or not self._accept():
                break
        self._stop_listening()

    async def close(self) -> None:
        """Stop listening, and abort the incoming connections that are still being set up."""
        if forks.is_inherited(self):
            return
        self._stop_listening()
        await asyncio.sleep(0)  # a task that is cancelled before it has begun would leave its socket open
        tasks = list(self._tasks)
        for task in self._opening:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _listen(self) -> None:
        if self._socket is not None and not self._is_paused and self._end_watch is None:
            self._end_watch = native.watch_listener(asyncio.get_running_loop(), self._socket, self._accept)

    def _unwatch(self) -> None:
        if self._end_watch is not None:
            self._end_watch()
            self._end_watch = None

    def _stop_listening(self) -> None:
        if self._socket is not None:
            self._unwatch()
            self._socket.close()
            self._socket = None

    def _accept(self) -> bool:
        """Accept one connection, so that other work on the loop gets its turn. Return False if none was accepted."""
        assert self._socket is not None
        try:
            end, place = self._socket.accept()
        except (BlockingIOError, InterruptedError, ConnectionAbortedError, ConnectionResetError):
            return False
        except OSError as error:  # out of file descriptors: pause to avoid a busy loop
            self._log.warn(0, f"cannot accept a connection: {open_files.with_advice(error)}")
            self._unwatch()
            asyncio.get_running_loop().call_later(_ACCEPT_AGAIN_SECONDS, self._listen)
            return False
        if self._context is not None:
            self._make_room_for_handshake(end)
        if self._is_for_clients and open_files.has_reserved_descriptor(end):
            end.close()
            self._log.warn(0, f"a client was refused, to keep file descriptors for the log: {open_files.ADVICE}")
            return True
        end.setblocking(False)
        task = asyncio.ensure_future(self._open(end, str(place[0])))
        self._tasks.add(task)
        self._opening[task] = None
        task.add_done_callback(self._forget)
        task.add_done_callback(report_crash)
        return True

    def _make_room_for_handshake(self, end: socket.socket) -> None:
        """Drop the oldest handshakes, until that of the new connection `end` is within the limit."""
        most = self._limits.handshakes
        if self._handshake_room is not None and open_files.are_plentiful(end):
            most = max(most, self._handshake_room())
        while len(self._opening) >= most:
            oldest = next(iter(self._opening))
            del self._opening[oldest]  # remove it now: cancelling takes a few loop iterations
            asyncio.get_running_loop().call_soon(oldest.cancel)  # let it start first, so that it closes its socket
            self._log.warn(
                0,
                "a connection was given up: too many are in their handshake (see Limits.handshakes), and it was the "
                "oldest",
            )

    def _forget(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        self._opening.pop(task, None)

    async def _open(self, end: socket.socket, place: str) -> None:
        seconds = None if self._context is None else self._limits.handshake_seconds
        try:
            if self._queue is not None:
                await self._queue.wait(end)
            opening = asyncio.get_running_loop().connect_accepted_socket(
                self._protocol_factory, end, ssl=self._context, ssl_handshake_timeout=seconds
            )
            await _take_over(opening)
        except OSError as error:
            error = explain(error, self._context is not None, is_incoming=True)
            self._log.warn(0, f"a connection from {place} could not be established: {describe(error)}")


async def _take_over(opening: Awaitable[object]) -> None:
    """Wait while the loop takes over a socket. If this raises, the socket has been closed.

    Cancellation is delayed by a few loop iterations. Some uvloop versions would otherwise close the descriptor twice.
    """
    task = asyncio.ensure_future(opening)
    try:
        await outlive(task)
    except asyncio.CancelledError:
        cancel_later(task)
        await asyncio.wait([task])
        raise
    finally:
        del task  # Avoids a reference cycle: the task's error refers to this stack frame.


def cancel_later(task: asyncio.Future[object], turns: int = _TURNS_TO_OPEN) -> None:
    """Cancel a connecting `task`, but only after the loop has had time to take over its socket."""
    if turns and not task.done():
        task.get_loop().call_soon(cancel_later, task, turns - 1)
    else:
        task.cancel()


def unsent_below_tls(transport: asyncio.Transport) -> int:
    """Return the number of unsent encrypted bytes, which a TLS transport does not count; 0 if the loop hides them."""
    below = getattr(getattr(transport, "_ssl_protocol", None), "_transport", None)
    return below.get_write_buffer_size() if isinstance(below, asyncio.Transport) else 0


def abort(transport: asyncio.WriteTransport) -> None:
    """Abort `transport`, unless it is an asyncio TLS transport that was closed twice.

    Such a transport has released its connection, which ends by itself. Aborting it raises AttributeError in early
    releases of Python 3.11.
    """
    if getattr(transport, "_ssl_protocol", transport) is not None:
        transport.abort()
