"""ApplicationSocket: a virtual socket as an application sees it, in `server.sockets` and `get_extra_info("socket")`."""

from __future__ import annotations

import asyncio
import errno
import socket
from asyncio.trsock import TransportSocket
from collections.abc import Callable
from typing import Any, Final, NoReturn, cast

from rafttest.virtual.connection import End, Place
from rafttest.virtual.network import LOOPBACK, VirtualNetwork, VirtualSocket

_NAMES_OF_LOOPBACK: Final = ("", "localhost", "0.0.0.0", "::", "::1")


def resolve(host: str | bytes | None) -> str:
    """Return the address of `host`. All machines share one loopback address, and any other name stands for itself."""
    name = host.decode() if isinstance(host, bytes) else host or ""
    return LOOPBACK if name in _NAMES_OF_LOOPBACK else name


class ApplicationSocket(VirtualSocket):
    """Has the methods that asyncio's `TransportSocket` passes on. Options are remembered, but have no effect."""

    family = socket.AF_INET
    type = socket.SOCK_STREAM
    proto = socket.IPPROTO_TCP

    def __init__(self, network: VirtualNetwork, refuse: Callable[[str, str], NoReturn]) -> None:
        super().__init__(network)
        self.is_listening = False
        self._refuse = refuse
        self._options: dict[tuple[int, int], object] = {(socket.IPPROTO_TCP, socket.TCP_NODELAY): 1}

    def attach(self, make_protocol: Callable[[], Any]) -> tuple[asyncio.Transport, Any]:
        """Attach a new protocol to this connected socket."""
        end = self._connected()
        self.place = end.place
        wrapped = TransportSocket(cast(socket.socket, self))
        end.extra_info = {"socket": wrapped, "sockname": end.place, "peername": end.other.place}
        return self._network.attach(self, make_protocol)

    def _connected(self) -> End:
        if self.end is None:
            raise OSError(errno.ENOTCONN, "the socket is not connected")
        return self.end

    def listen(self, _: int = 0) -> None:
        self.is_listening = True

    def getpeername(self) -> Place:
        return self._connected().other.place

    def fileno(self) -> int:
        """Return -1, as a closed socket does. A library that would poll an idle connection opens a new one instead."""
        return -1

    def get_inheritable(self) -> bool:
        return False

    def setsockopt(self, *arguments: Any) -> None:
        level, option, value, *_ = arguments
        self._options[level, option] = int(value) if isinstance(value, int) else value

    def getsockopt(self, level: int, option: int, *_: int) -> object:
        if (level, option) not in self._options:
            self._refuse("reads a socket option that it has not set", "Set the option first, or do without it.")
        return self._options[level, option]

    def shutdown(self, how: int) -> None:
        if how == socket.SHUT_WR:
            self._connected().write_eof()
        else:
            self._refuse("shuts a socket down for reading", "Close its transport instead.")

    def dup(self) -> NoReturn:
        self._refuse("duplicates a socket", "Use its transport instead.")
