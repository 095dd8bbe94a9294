"""System: what a host asks of its machine, besides an event loop and a log store: chance, and sockets.

A simulation brings another one, so that real hosts run in virtual time over a virtual network, the same each time.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random, SystemRandom
from typing import Any

from pyraft.host.base import forks


class _Socket(socket.socket):
    """A TCP socket that forked children do not keep; so are those that it accepts."""

    _is_listening = False

    def __init__(self, family: socket.AddressFamily, fileno: int | None = None) -> None:
        with forks.NO_FORK:
            super().__init__(family, socket.SOCK_STREAM, socket.IPPROTO_TCP, fileno)
            forks.hold(self, self.fileno())

    def listen(self, backlog: int = 128, /) -> None:
        super().listen(backlog)
        self._is_listening = True

    def accept(self) -> tuple[socket.socket, Any]:
        with forks.NO_FORK:  # the host's sockets do not block
            end, place = super().accept()
            return _Socket(self.family, end.detach()), place

    def close(self) -> None:
        with forks.NO_FORK:
            if self._is_listening:
                with suppress(OSError):  # a child that was forked just now may still have a copy
                    self.shutdown(socket.SHUT_RDWR)
            forks.release(self)
            super().close()


@dataclass(frozen=True, slots=True)
class System:
    """The real one, unless something is given."""

    random: Random = field(default_factory=SystemRandom)
    """The source of numbers that nobody else may have, and of times that should differ."""
    make_socket: Callable[[socket.AddressFamily], socket.socket] = _Socket
    """Returns a new socket for a stream."""
