"""System: a node's source of random numbers and sockets.

A simulation replaces it, so that real nodes run deterministically, in virtual time and on a virtual network.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random, SystemRandom
from typing import Any

from pyraft.util import forks


class _Socket(socket.socket):
    """A TCP socket that forked children do not keep open. The same holds for the sockets that it accepts."""

    _is_listening = False

    def __init__(self, family: socket.AddressFamily, fileno: int | None = None) -> None:
        with forks.NO_FORK:
            super().__init__(family, socket.SOCK_STREAM, socket.IPPROTO_TCP, fileno)
            forks.hold(self, self.fileno())

    def listen(self, backlog: int = 128, /) -> None:
        super().listen(backlog)
        self._is_listening = True

    def accept(self) -> tuple[socket.socket, Any]:
        with forks.NO_FORK:  # safe to hold here, since these sockets are non-blocking
            end, place = super().accept()
            return _Socket(self.family, end.detach()), place

    def close(self) -> None:
        with forks.NO_FORK:
            if self._is_listening:
                with suppress(OSError):  # shut down explicitly: a new child may share the socket
                    self.shutdown(socket.SHUT_RDWR)
            forks.release(self)
            super().close()


@dataclass(frozen=True, slots=True)
class System:
    """A node's source of random numbers and sockets. The defaults use the real operating system."""

    random: Random = field(default_factory=SystemRandom)
    """The random generator for unique numbers and for jitter."""
    make_socket: Callable[[socket.AddressFamily], socket.socket] = _Socket
    """Creates a stream socket for an address family."""
