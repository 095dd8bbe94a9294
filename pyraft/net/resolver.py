"""Resolves host names in daemon threads.

The system's lookup cannot be cancelled and may take minutes. In asyncio's default executor, it would delay other jobs
and the exit of the process.
"""

from __future__ import annotations

import asyncio
import socket
import sys
import threading
from contextlib import suppress
from ipaddress import ip_address

from pyraft.util.arguments import check_type
from pyraft.util.workers import THREAD_ADVICE, outlive

Target = tuple[socket.AddressFamily, tuple[str | int, ...]]
"""An address family and a socket address."""


class Resolver:
    """Looks up at most `most` names at a time. Concurrent requests for one name share a thread."""

    def __init__(self, most: int) -> None:
        self._most = most
        self._running: dict[tuple[str, int], asyncio.Future[list[Target]]] = {}

    async def resolve(self, host: str, port: int) -> list[Target]:
        """Return the socket addresses of `host`, at least one. Raises OSError if it cannot be resolved."""
        with suppress(ValueError):
            number = ip_address(host)
            if number.version == 4:
                return [(socket.AF_INET, (host, port))]
            if "%" not in host:
                return [(socket.AF_INET6, (host, port))]
        key = (host, port)
        running = self._running.get(key)
        if running is None:
            if sys.is_finalizing():  # starting a thread would never return
                raise OSError(f"cannot look up {host}: the interpreter is shutting down")
            if len(self._running) >= self._most:
                raise OSError(f"cannot look up {host}: {self._most} other look-ups are still running")
            running = asyncio.get_running_loop().create_future()
            thread = threading.Thread(target=_look_up, args=(running, host, port), name=f"look-up {host}", daemon=True)
            try:
                thread.start()
            except RuntimeError as error:  # the thread limit is reached
                raise OSError(f"cannot look up {host}: {error}; {THREAD_ADVICE}") from None
            self._running[key] = running
            running.add_done_callback(lambda done: self._end(key, done))
        return await outlive(running)

    def _end(self, key: tuple[str, int], done: asyncio.Future[list[Target]]) -> None:
        del self._running[key]
        if not done.cancelled():
            done.exception()  # mark the error as retrieved: all waiters may be gone


async def listening_target(host: str, port: int) -> Target:
    """Return the socket address at which to listen for `host`, preferring IPv4. Raises OSError."""
    return min(await Resolver(1).resolve(host, port), key=lambda target: target[0] != socket.AF_INET)


def _look_up(result: asyncio.Future[list[Target]], host: str, port: int) -> None:
    found: list[Target] = []
    failure: Exception | None = None
    try:
        for family, _, _, _, target in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM):
            found.append((family, (str(target[0]).partition("%")[0], *target[1:])))
    except OSError as error:
        failure = socket.gaierror(f"cannot look up {host}: {error}")
    except UnicodeError as error:
        failure = OSError(f"cannot look up {host}: {error}")
    with suppress(RuntimeError):  # the loop may be closed
        result.get_loop().call_soon_threadsafe(_settle, result, found, failure)


def _settle(result: asyncio.Future[list[Target]], found: list[Target], failure: Exception | None) -> None:
    if result.done():
        return
    if failure is None and found:
        result.set_result(found)
    else:
        result.set_exception(failure or OSError("the name has no address"))


def is_name(address: str) -> bool:
    """Return True if the host in `host:port` is a name, not an IP address."""
    host = address.rpartition(":")[0].strip("[]")
    try:
        ip_address(host)
    except ValueError:
        return bool(host)
    return False


def join_address(host: object, port: int) -> str:
    """Return `host:port`, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in str(host) else f"{host}:{port}"


def split_address(listen: str) -> tuple[str, int]:
    """Split `host:port` into host and port. Raises ValueError if it is malformed."""
    check_type("an address", listen, str, "text of the form host:port")
    host, _, port = listen.strip().rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    with suppress(ValueError):
        if host and port.isascii() and port.isdigit() and int(port) < 2**16 and not set(host) & set("/@?# "):
            return host, int(port)
    raise ValueError(f"expected an address host:port, got {listen[:60]!a}")
