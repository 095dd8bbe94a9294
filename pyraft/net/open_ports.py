"""Open ports: non-loopback ports that require no certificate. They need `insecure`, and are listed in `status`.

A client port knows only its groups, not its host. So this module keeps all ports of the process, and each host looks up
its own.
"""

from __future__ import annotations

import ipaddress
import socket
from collections.abc import Callable, Iterable
from contextlib import closing
from threading import Lock
from typing import Final
from weakref import WeakSet

from pyraft.util.system import System

NODE: Final = "node"
CLIENT: Final = "client"

_ports: Final[WeakSet[OpenPort]] = WeakSet()
_lock: Final = Lock()
"""Guards `_ports`, since nodes may run in several threads."""


class OpenPortError(ValueError):
    """A port without TLS was not opened. `problem` is the message without its way out, for callers with their own."""

    problem = ""


class OpenPort:
    """A port without TLS, listed as long as its opener holds this object. `owners` returns its transport or groups."""

    def __init__(self, kind: str, address: str, owners: Callable[[], Iterable[object]]) -> None:
        self.kind = kind
        self.address = address
        self.owners = owners

    def close(self) -> None:
        """Remove the port from the list."""
        with _lock:
            _ports.discard(self)


def check_reach(kind: str, address: str, *, insecure: bool, way_out: str) -> None:
    """Refuse a port without TLS that other machines could reach, unless `insecure`. Raises ValueError.

    Args:
        kind: What the port is for, such as "node".
        address: Its `host:port`. Resolve it first if you can: `localhost` is the only name that counts as local.
        insecure: Whether the user has said that the network is trusted.
        way_out: The sentence that tells how to protect the port, and how to say `insecure`.
    """
    if not isinstance(insecure, bool):  # The text "no" is true.
        raise TypeError(f"insecure is {insecure!r:.60}; expected True or False")
    if not insecure and not is_loopback(address):
        problem = (
            f"the {kind} port {address} is not on loopback and has no TLS, so whoever reaches it could read and change "
            "all data"
        )
        error = OpenPortError(f"{problem}. {way_out}")
        error.problem = problem
        raise error


def is_simulated(system: System | None) -> bool:
    """Return True if the sockets of `system` are not those of the operating system, so that nobody can reach them."""
    if system is None or system.make_socket is System().make_socket:
        return False
    with closing(system.make_socket(socket.AF_INET)) as sample:
        return not isinstance(sample, socket.socket)


def list_port(kind: str, address: str, owners: Callable[[], Iterable[object]]) -> OpenPort | None:
    """Add a port without TLS to the list. Return None instead if it is on loopback."""
    if is_loopback(address):
        return None
    port = OpenPort(kind, address, owners)
    with _lock:
        _ports.add(port)
    return port


def open_ports_of(*owners: object) -> list[tuple[str, str]]:
    """Return the kind and the address of each open port that belongs to one of `owners`."""
    with _lock:
        ports = list(_ports)
    own = set(map(id, owners))
    found = [(port.kind, port.address) for port in ports if not own.isdisjoint(map(id, port.owners()))]
    return sorted(found, key=lambda port: (port[0] != NODE, port[1]))


def is_loopback(address: str) -> bool:
    """Return True if `host:port` is reachable only from this machine."""
    name = address.rpartition(":")[0].strip("[]")
    try:
        return ipaddress.ip_address(name).is_loopback
    except ValueError:
        return name.lower() == "localhost"
