"""Handshake: two nodes tell each other who they are, and each decides whether to speak to the other.

The one that connects says HELLO and is answered by WELCOME or REFUSED. It judges the WELCOME in its turn, and answers
by NODES, or by REFUSED if the two must not speak: so both know why, and neither learns from a node that refuses it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from socket import AddressFamily, socket
from typing import Final

from pyraft.host.net.connection import Connection
from pyraft.host.net.frames import (
    HELLO_BYTES,
    FrameError,
    Kind,
    Lane,
    VersionError,
    decode_hello,
    decode_refusal,
    encode_hello,
    encode_nodes,
    encode_refusal,
)
from pyraft.host.net.limits import Limits
from pyraft.host.net.nodes import Hello, NodeTable, PeerRefusedError, Refusal, RefusedByPeerError
from pyraft.host.net.resolver import Resolver, Target
from pyraft.host.net.tls import TlsFiles, explain

FAILURES: Final = (OSError, FrameError, PeerRefusedError)
"""Raised for a peer that is dead, elsewhere, confused or unwilling. TimeoutError is an OSError."""

_STRANGERS: Final = {
    b"GET ": "HTTP",
    b"HEAD": "HTTP",
    b"POST": "HTTP",
    b"PUT ": "HTTP",
    b"DELE": "HTTP",
    b"OPTI": "HTTP",
    b"PRI ": "HTTP/2",
    b"HTTP": "HTTP",
    b"SSH-": "SSH",
}


class Dialer:
    """Opens connections to other nodes. Raises OSError if the files of `tls` are missing, or do not fit together."""

    def __init__(
        self,
        nodes: NodeTable,
        limits: Limits,
        tls: TlsFiles | None,
        open_ones: dict[Connection, None],
        make_socket: Callable[[AddressFamily], socket],
    ) -> None:
        self._nodes = nodes
        self._limits = limits
        self._tls = tls
        self._context = tls.renewing_context(is_server=False) if tls is not None else None
        self._open_ones = open_ones
        self._make_socket = make_socket
        self._resolver = Resolver(limits.lookups)

    async def dial(self, address: str, to: int, lane: Lane) -> tuple[Connection, Hello]:
        """Connect to node `to` (0: whoever it is) at `address` and shake hands. Raises one of FAILURES."""
        try:
            async with asyncio.timeout(self._limits.handshake_seconds):
                host, _, port = address.rpartition(":")
                targets = await self._resolver.resolve(host.strip("[]"), int(port))
                connection = await self._connect(targets)
                return connection, await self._greet(connection, to, lane)
        except TimeoutError:
            raise TimeoutError(f"no answer within {self._limits.handshake_seconds} s") from None
        except OSError as error:
            raise explain(error, self._context is not None) from None

    async def _connect(self, targets: list[Target]) -> Connection:
        """Connect to the first of `targets` that accepts; each has its part of the time."""
        seconds = self._limits.handshake_seconds / len(targets)
        for target in targets[:-1]:
            try:
                async with asyncio.timeout(seconds):
                    return await self._connect_to(target)
            except OSError:
                continue
        return await self._connect_to(targets[-1])

    async def _connect_to(self, target: Target) -> Connection:
        loop = asyncio.get_running_loop()
        family, place = target
        end = self._make_socket(family)
        try:
            end.setblocking(False)
            await loop.sock_connect(end, place)
        except BaseException:
            end.close()
            raise
        connection = Connection(self._limits, HELLO_BYTES, self._open_ones)
        name = None if self._context is None else ""
        opening = loop.create_connection(lambda: connection, sock=end, ssl=self._context, server_hostname=name)
        await connection.open(opening)
        return connection

    async def _greet(self, connection: Connection, to: int, lane: Lane) -> Hello:
        try:
            connection.write(encode_hello(Kind.HELLO, lane, self._nodes.hello(to)))
            kind, body = await _read_first(connection)
            if kind == Kind.REFUSED:
                code, text = decode_refusal(body)
                if self._tls is not None and to and code in (Refusal.OTHER_DIRECTORY, Refusal.STALE):
                    self._tls.check_names(connection.certificate_names, to)  # these stop this node: who says so?
                raise RefusedByPeerError(code, text)
        except BaseException:
            connection.end(ConnectionResetError("no handshake"))
            raise
        try:
            _, hello = read_hello(Kind.WELCOME, kind, body)
            if to not in (0, hello.node.id):
                text = f"expected node {to} to answer, got an answer of node {hello.node.id}: correct its address"
                raise PeerRefusedError(Refusal.WRONG_NODE, text)
            if self._tls is not None:
                self._tls.check_names(connection.certificate_names, hello.node.id)
            self._nodes.learn(await self._nodes.judge(hello))
        except PeerRefusedError as refusal:
            connection.finish(encode_refusal(refusal.code, refusal.text))
            raise
        except BaseException:
            connection.end(ConnectionResetError("no handshake"))
            raise
        for frame in encode_nodes(() if lane is Lane.SNAPSHOT else self._nodes):
            connection.write(frame)
        return hello


def read_hello(expected: Kind, kind: int, body: bytes) -> tuple[Lane, Hello]:
    """Read the first frame of the other side. Raises PeerRefusedError unless it is as expected, and of this version."""
    if kind != expected:
        raise PeerRefusedError(Refusal.MALFORMED, f"expected a frame {expected.name}, got one of kind {kind}")
    try:
        return decode_hello(body)
    except VersionError as error:
        raise PeerRefusedError(Refusal.PROTOCOL, str(error)) from None
    except FrameError as error:
        raise PeerRefusedError(Refusal.MALFORMED, str(error)) from None


async def _read_first(connection: Connection) -> tuple[int, bytes]:
    try:
        return await connection.read()
    except FrameError as error:
        stranger = name_stranger(connection.peek())
        raise FrameError(f"expected a node, got {stranger}") if stranger is not None else error from None


def name_stranger(first: bytes) -> str | None:
    """Return what speaks to this port, if it begins with `first` and is known; None if not."""
    if first[:2] == b"\x16\x03":
        return "TLS, which this node does not use"
    return _STRANGERS.get(first[:4])
