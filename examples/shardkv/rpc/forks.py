"""Closes gRPC's server sockets in a forked child. gRPC does not expose them, so they are found by port number."""

from __future__ import annotations

import os
import socket
import sys
from contextlib import suppress
from typing import Final
from weakref import WeakKeyDictionary

_ports: Final[WeakKeyDictionary[object, int]] = WeakKeyDictionary()


def keep_from_children(server: object, port: int) -> None:
    """Make forked children close their sockets on `port`, for as long as `server` exists."""
    _ports[server] = port


def _is_at(fd: int, ports: set[int]) -> bool:
    end = socket.socket(fileno=fd)
    try:
        return end.family in (socket.AF_INET, socket.AF_INET6) and end.getsockname()[1] in ports
    finally:
        end.detach()


def _give_up_sockets() -> None:
    if not (ports := set(_ports.values())):
        return
    _ports.clear()
    nothing = os.open(os.devnull, os.O_RDONLY)
    for fd in map(int, os.listdir("/dev/fd")):
        with suppress(OSError):
            if _is_at(fd, ports):
                os.dup2(nothing, fd, inheritable=False)
    os.close(nothing)


if sys.platform != "win32":
    os.register_at_fork(after_in_child=_give_up_sockets)
