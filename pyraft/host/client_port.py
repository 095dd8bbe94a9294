"""ClientPort: what the clients of one port share, which is its limits and the time for their queries."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from typing import Final, Protocol

from pyraft.host.group import Group
from pyraft.host.net.connection import Connection
from pyraft.host.net.frames import encode_refusal
from pyraft.host.net.nodes import Refusal
from pyraft.host.net.quiet_log import QuietLog
from pyraft.host.options import ClientLimits

logger = logging.getLogger("pyraft.host.connected_client")  # the name that programs configure

_READING_SECONDS: Final = 0.05
_REST_SECONDS: Final = 0.005
"""When queries have taken `_READING_SECONDS` in one turn of the loop, the groups get this time for their own work."""


class PortClient(Protocol):
    """A client as its port sees it; `pyraft.host.connected_client` has the methods."""

    group: Group

    def answer_reads(self, clock: Callable[[], float], end: float) -> None:
        """Answer reads until the time `end` at most."""
        ...

    def hang_up(self, reason: str) -> None:
        """Say why it is not served any more, and hang up."""
        ...


class ClientPort:
    """The limits that the clients of a port share, and how much of them is used."""

    def __init__(self, limits: ClientLimits) -> None:
        self.limits = limits
        self.bytes = 0
        """Bytes of all requests under way."""
        self.clients: dict[PortClient, None] = {}
        """Those that are connected, and have said which group they want."""
        self.log = QuietLog(logger)
        self._readers: dict[PortClient, None] = {}
        """Those with reads to answer, in the order in which they are served."""
        self._is_reading_due = False

    def serve_reads(self, client: PortClient) -> None:
        """Have the reads of `client` answered, in turn with those of the others."""
        self._readers[client] = None
        if not self._is_reading_due:
            self._is_reading_due = True
            asyncio.get_running_loop().call_soon(self._read)

    def _read(self) -> None:
        loop = asyncio.get_running_loop()
        clock = time.monotonic if type(loop).__module__.startswith("uvloop") else loop.time  # uvloop's stands still
        end = clock() + _READING_SECONDS
        try:
            while self._readers and clock() < end:
                client = next(iter(self._readers))
                del self._readers[client]
                client.answer_reads(clock, end)
        finally:
            self._is_reading_due = bool(self._readers)
            if self._readers:
                loop.call_at(clock() + _REST_SECONDS, self._read)

    @property
    def served(self) -> int:
        """The number of clients."""
        return len(self.clients)

    def refuse(self, connection: Connection, code: Refusal, text: str) -> None:
        """Say why a client is not served, and hang up."""
        self.log.warn(0, f"a client was refused: {text}")
        connection.finish(encode_refusal(code, text))
