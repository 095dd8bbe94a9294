"""Adapts the virtual network to asyncio's interface: loopback names, servers and connection details."""

from __future__ import annotations

import asyncio
import errno
import socket
from collections.abc import Callable
from typing import Any, Final, Self

from rafttest.virtual.network import End, VirtualNetwork, VirtualServer

LOOPBACK: Final = "127.0.0.1"
_NAMES_OF_LOOPBACK: Final = (None, "", "localhost", "0.0.0.0", "::", "::1")
_CLIENT_PORT: Final = 40000


def resolve(host: str | None) -> str:
    """Return the address of `host`. All nodes share one loopback address, and any other name stands for itself."""
    return LOOPBACK if host is None or host in _NAMES_OF_LOOPBACK else host


class Server:
    """A stand-in for `asyncio.Server` on the virtual network."""

    def __init__(self, server: VirtualServer) -> None:
        self.sockets = server.sockets
        self._server = server
        self._closed = asyncio.Event()

    def close(self) -> None:
        self._server.close()
        self._closed.set()

    def is_serving(self) -> bool:
        return not self._closed.is_set()

    async def start_serving(self) -> None:
        """Do nothing, because the server has listened since it was created."""

    async def wait_closed(self) -> None:
        """Wait for `close`. Connections that are still open are not waited for."""
        await self._closed.wait()

    async def serve_forever(self) -> None:
        """Wait until the caller is cancelled or the server is closed. Both raise CancelledError, as in asyncio."""
        async with self:
            await self.wait_closed()
        raise asyncio.CancelledError

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


class _ConnectedSocket:
    """What `get_extra_info("socket")` returns. Programs use it to set options, which have no effect here."""

    family = socket.AF_INET
    type = socket.SOCK_STREAM

    def setsockopt(self, *_: object) -> None:
        pass

    def fileno(self) -> int:
        raise OSError(errno.EBADF, "a simulated connection has no file descriptor")


class Network(VirtualNetwork):
    """A VirtualNetwork that supports `get_extra_info`, and resets a connection on a write after the peer's close."""

    def attach(
        self, sock: Any, make_protocol: Callable[[], Any], ssl: Any = None, **_: Any
    ) -> tuple[asyncio.Transport, Any]:
        end: End = sock.end
        names = {"sockname": end, "peername": end.other}
        end.extra_info = {name: (LOOPBACK, _CLIENT_PORT + one.machine) for name, one in names.items()}
        end.extra_info["socket"] = _ConnectedSocket()
        return super().attach(sock, make_protocol)

    def carry(self, end: End, data: bytes | None) -> None:
        """Deliver `data` to the other end. If that has closed, reset the connection, so that a write-only program
        notices.
        """
        if data and end.other.is_closing() and not end.other.is_gone:
            self.reset(end.other)
        super().carry(end, data)
