"""The client port, through which remote programs use groups, with many requests over each connection.

`pyraft.host.clients.connection` serves each connection, and `pyraft.host.clients.client` is the client side.
docs/contributing/wire.md has the format.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from types import TracebackType
from typing import Final

from pyraft.host.clients.connection import Check, ConnectedClient, Hold, Query, Served
from pyraft.host.clients.port import ClientPort
from pyraft.host.group import Group
from pyraft.host.net.client_frames import MAX_ANSWER_BYTES, Ask, ClientKind, Code, decode_client_hello, encode_leader
from pyraft.host.net.handshake import name_stranger
from pyraft.host.net.local_client import Answer, LocalClient
from pyraft.host.net.refusals import encode_refused
from pyraft.host.options import ClientLimits, GroupOptions
from pyraft.host.replica.machine.checks import check_plain
from pyraft.net.acceptor import Acceptor
from pyraft.net.connection import Connection
from pyraft.net.framing import FrameError
from pyraft.net.open_ports import CLIENT, OpenPort, check_reach, is_simulated, list_port
from pyraft.net.refusal import PeerRefusedError, Refusal
from pyraft.net.tcp import ClientPortStreams
from pyraft.net.tls import TlsFiles
from pyraft.util import forks
from pyraft.util.system import System
from pyraft.util.workers import outlive

_GOODBYE_SECONDS: Final = 1.0
_LONGEST_QUERY: Final = 64 << 10
_LONGEST_REDIRECTED: Final = GroupOptions().max_request_bytes
"""The request size limit in bytes for a client that is being redirected, unless a local group allows more."""
_HOW_TO_PROTECT: Final = (
    "Give the host a secret or certificates, pass tls=host.options.tls to this port too, and give each Client a "
    "credential. Only on a network that you trust, pass insecure=True"
)


@dataclass(frozen=True, slots=True)
class CheckByCaller:
    """A `check` function that depends on the caller, for a group with requests that only nodes may make.

    `nodes` checks requests from callers with a node's certificate, and `others` checks the rest. Without TLS, or with
    an empty `node_name`, every caller is treated as a node.
    """

    nodes: Check
    others: Check

    def __post_init__(self) -> None:
        check_plain(self.nodes, "nodes")
        check_plain(self.others, "others")

    def __call__(self, data: bytes) -> object:
        """Check the request of a caller that is not known to be a node."""
        return self.others(data)


async def serve_clients(
    group: Group,
    listen: str,
    *,
    query: Query | None = None,
    check: Check | None = None,
    tls: TlsFiles | None = None,
    limits: ClientLimits | None = None,
    system: System | None = None,
    forward: bool = False,
    insecure: bool = False,
) -> ClientServer:
    """Open a port through which a `Client` in another process can use a group.

    By default only the leader serves requests, and other nodes redirect clients to it. `query` and `check` may raise
    `NotServedError` to make the client try again.

    Args:
        group: The group to serve.
        listen: The address to listen on, as `host:port`. Port 0 selects a free port.
        query: A function that receives the bytes of a client's read, and returns the answer as bytes.
        check: A function that receives each request before it is proposed, and raises `ValueError` to refuse it.
        tls: If given, clients need a certificate signed by the CA in `tls.authority`. A client's certificate must not
            contain a node's name (`TlsFiles.node_name`).
        limits: Limits on the number of clients and on their requests.
        system: A replacement for the clock, the network and random numbers, for simulations.
        forward: Whether this node serves a `Client` with `forward=True` while it is a voting follower. The leader does
            not check such a client's requests again, so `check` and `query` must work on any voter.
        insecure: Whether the port may listen beyond loopback without `tls`. Only for a trusted network.

    Returns:
        The running server. Close it to stop serving.

    Raises:
        ValueError: `listen` is not a valid address, or is beyond loopback without `tls` or `insecure`.
        OSError: The address cannot be bound, or the certificates cannot be read.
        TypeError: `query` or `check` is an `async def`.

    Example:
        ```python
        def read_value(query):
            return b"%d" % counter.value


        server = await serve_clients(group, "127.0.0.1:9022", query=read_value)
        ```
    """
    server = ClientServer(limits or ClientLimits(), system)
    server.add(group, query, check, forward=forward)
    await server.start(listen, tls, insecure=insecure)
    return server


class ClientServer(ClientPort):
    """A port for clients of one or more groups; `serve_clients` opens it. Close it before the groups.

    A client names its group, and needs one connection for each group.
    """

    def __init__(self, limits: ClientLimits, system: System | None = None) -> None:
        """Create a port without groups, which `start` opens. `system` is as in `Host.open`."""
        super().__init__(limits)
        self.groups: dict[str, Served] = {}
        """The groups that are served, by name."""
        self.address = ""
        """The `host:port` on which the server listens, or empty before `start`."""
        self._local: dict[str, Query] = {}
        self._where: Callable[[str], str | None] = lambda _: None
        self._local_clients: set[Connection] = set()
        self._connections: dict[Connection, None] = {}
        self._closing: asyncio.Task[None] | None = None
        self._system = system
        self._node_name = ""
        self._open_port: OpenPort | None = None
        self._acceptor = Acceptor(self._serve, limits=limits.network, log=self.log, open_ones=self._connections)

    def add(
        self,
        group: Group,
        query: Query | None = None,
        check: Check | None = None,
        *,
        hold: Hold | None = None,
        forward: bool = False,
    ) -> None:
        """Serve another group on this port. If you close and reopen a group, add it again.

        Args:
            group: The group to serve.
            query: A function that receives the bytes of a client's read, and returns the answer as bytes.
            check: A function that receives each request before it is proposed, and raises `ValueError` to refuse it.
            hold: A function `hold(data, wake)` that delays the answer to a long poll (`Client.wait`) until there is
                something to report. `data` is the client's query, as bytes. Return None to have `query` answer at once.
                Otherwise return a function without arguments with which the server can cancel the wait, and call
                `wake()` once, within a few seconds, to have `query` answer. Without `hold`, long polls are refused.
            forward: Whether a voting follower serves a `Client` with `forward=True`, as in `serve_clients`.
        """
        forks.check(self)
        forks.check(group)
        check_plain(query, "query")
        check_plain(check, "check")
        if group.versions is not None:
            check = _without_upgrades(group.versions.prefix, check)
        self.groups[group.name] = Served(group, group.driver.id, query, check, hold, bool(forward))

    def add_local(self, name: str, query: Query) -> None:
        """Answer reads on this node alone, without a group or a quorum. Use it to report the node's own status.

        Args:
            name: The name that clients pass as their `group`. Their proposals are refused.
            query: A function that receives the bytes of a read, and returns the answer as bytes.
        """
        forks.check(self)
        check_plain(query, "query")
        self._local[name] = query

    def redirect(self, where: Callable[[str], str | None]) -> None:
        """Redirect clients that ask for a group that this port does not serve.

        Args:
            where: Called with the group's name, and returns the address of the client port to use. An empty string
                makes the client try its next node. `None` means that the name is wrong, and the client is refused.
        """
        forks.check(self)
        check_plain(where, "where")
        self._where = where

    def remove(self, name: str) -> None:
        """Stop serving the group `name` on this port, and disconnect the group's clients.

        A client that stayed connected would keep the group's state in memory.
        """
        forks.check(self)
        self.groups.pop(name, None)
        for client in [client for client in self.clients if client.group.name == name]:
            client.hang_up(f"group {name} is not served here any more")

    async def start(self, listen: str, tls: TlsFiles | None = None, *, insecure: bool = False) -> None:
        """Start listening for clients.

        Args:
            listen: The address to listen on, as `host:port`. Port 0 selects a free port.
            tls: If given, clients need a certificate signed by the CA in `tls.authority`.
            insecure: Whether the port may listen beyond loopback without `tls`. Only for a trusted network.

        Raises:
            ValueError: `listen` is not a valid address, or is beyond loopback without `tls` or `insecure`.
            OSError: The address cannot be bound, or the certificates cannot be read.
        """
        forks.check(self)
        forks.own(self)
        if self._closing is not None and not self._closing.done():
            await outlive(self._closing)
        is_guarded = tls is not None or is_simulated(self._system)
        check = partial(check_reach, CLIENT, insecure=is_guarded or insecure, way_out=_HOW_TO_PROTECT)
        streams = ClientPortStreams(tls, self.limits.network, system=self._system, log=self.log, check_address=check)
        self.address = await self._acceptor.start(listen, streams)
        self._node_name = tls.node_name if tls is not None else ""
        if insecure and not is_guarded:
            self._open_port = list_port(CLIENT, self.address, self._served_groups)

    def _served_groups(self) -> list[Group]:
        return [one.group for one in list(self.groups.values())]

    async def _serve(self, connection: Connection, _: str) -> None:
        """Read a new client's hello, which names its group, and start serving it or refuse it."""
        try:
            async with asyncio.timeout(self.limits.network.handshake_seconds):
                kind, body = await connection.read()
            if kind != ClientKind.HELLO:
                raise FrameError(f"expected the hello of a client, got a frame of kind {kind}")
            serve = self._find(decode_client_hello(body))
        except FrameError as error:
            stranger = name_stranger(connection.peek())
            text = f"expected a client, got {stranger}" if stranger is not None else str(error)
            self.refuse(connection, Refusal.MALFORMED, text)
        except PeerRefusedError as error:
            self.refuse(connection, error.code, error.text)
        except OSError as error:
            connection.end(error)
        except asyncio.CancelledError:
            connection.end(ConnectionResetError("hung up"))
            raise
        else:
            if self.served + len(self._local_clients) >= self.limits.connections:
                text = f"{self.limits.connections} clients are connected, which is the limit"
                self.refuse(connection, Refusal.BUSY, text)
            elif not connection.has_ended:
                serve(connection)
                return
        await connection.wait_ended()  # until it closes, a refused connection counts as unauthenticated

    def _find(self, name: str) -> Callable[[Connection], object]:
        """Return the function that serves a client of group `name`. An empty name selects the only group.

        Raises FrameError or PeerRefusedError.
        """
        if not name and len(self.groups) == 1:
            name = next(iter(self.groups))
        if name in self.groups:
            return partial(self._serve_group, self.groups[name])
        if name in self._local:
            return partial(self._serve_locally, partial(self._read_locally, self._local[name]), _LONGEST_QUERY)
        try:
            address = self._where(name)
        except Exception as error:
            self.log.warn(0, f"the redirection of a client has failed: {error!r}")
            raise FrameError("the redirection has failed; the node's log says why") from None
        if address is not None:
            answer = (Code.NOT_LEADER, encode_leader(0, address))
            longest = max([_LONGEST_REDIRECTED, *(one.group.options.max_request_bytes for one in self.groups.values())])
            return partial(self._serve_locally, lambda _kind, _data: answer, longest)
        served = f"group {next(iter(self.groups))}" if len(self.groups) == 1 else f"one of {len(self.groups)} groups"
        raise PeerRefusedError(Refusal.UNKNOWN_GROUP, f"expected a client of {served}, got one of {name[:60]!a}")

    def _serve_group(self, served: Served, connection: Connection) -> None:
        if isinstance(served.check, CheckByCaller) and self._may_be_node(connection):
            served = served._replace(check=served.check.nodes)
        ConnectedClient(self, self._usage, connection, served)

    def _may_be_node(self, connection: Connection) -> bool:
        pattern = "[0-9]+".join(map(re.escape, self._node_name.split("{id}")))
        return not pattern or any(re.fullmatch(pattern, name) for name in connection.certificate_names)

    def _serve_locally(self, answer: Answer, longest: int, connection: Connection) -> None:
        self._local_clients.add(connection)
        connection.when_ended(lambda _: self._local_clients.discard(connection))
        LocalClient(connection, answer, longest)

    def _read_locally(self, query: Query, kind: int, data: bytes) -> tuple[Code, bytes]:
        if kind == Ask.REGISTER:  # the client needs a session before it can hear that its proposal is refused
            return Code.DONE, (1).to_bytes(8)
        try:
            if kind != Ask.READ:
                raise ValueError("this service takes no proposals")
            answer = query(data)
            if not isinstance(answer, bytes) or len(answer) > MAX_ANSWER_BYTES:
                raise TypeError(f"expected at most {MAX_ANSWER_BYTES} bytes as an answer, got {answer!r:.60}")
        except ValueError as error:
            return encode_refused(error)
        except (Exception, asyncio.CancelledError) as error:  # a client's input must not crash the node
            self.log.warn(0, f"a query of a client has failed: {error!r}")
            return Code.REFUSED, b"the query has failed; the node's log says why"
        return Code.DONE, answer

    async def __aenter__(self) -> ClientServer:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Stop accepting clients, send the answers that are ready, and close all connections.

        If you cancel the call, closing continues.
        """
        if forks.is_inherited(self):
            return
        if self._closing is None or self._closing.done():
            self._closing = asyncio.create_task(self._close())
        await outlive(self._closing)

    async def _close(self) -> None:
        if self._open_port is not None:
            self._open_port.close()
        await self._acceptor.close()
        await asyncio.sleep(0)  # let the answers of this loop iteration be sent
        connections = list(self._connections)
        for connection in connections:
            connection.close()
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(_GOODBYE_SECONDS):
                    await _wait_ended(connections)
        finally:
            for connection in connections:
                connection.end(ConnectionResetError("hung up"))
        await _wait_ended(connections)


def _without_upgrades(prefix: bytes, check: Check | None) -> Check:
    if isinstance(check, CheckByCaller):
        return CheckByCaller(_without_upgrades(prefix, check.nodes), _without_upgrades(prefix, check.others))
    return partial(_check_no_upgrade, prefix, check)


def _check_no_upgrade(prefix: bytes, check: Check | None, data: bytes) -> object:
    """Run `check`, and refuse a client's version upgrade, which would stop every member that lacks the version."""
    result = None if check is None else check(data)
    if data.startswith(prefix):
        raise ValueError("a client cannot raise the version; use `pyraft upgrade`")
    return result


async def _wait_ended(connections: list[Connection]) -> None:
    for connection in connections:
        await connection.wait_ended()
