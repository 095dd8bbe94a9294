"""ClientPort: what the clients of one port share, which is its limits and the time for their queries."""

from __future__ import annotations

import asyncio
import logging
import time
from typing import Final

from pyraft.host.connected_client import ConnectedClient, PortUsage
from pyraft.host.net.connection import Connection
from pyraft.host.net.frames import encode_refusal
from pyraft.host.net.nodes import Refusal
from pyraft.host.net.quiet_log import QuietLog
from pyraft.host.options import ClientLimits

logger = logging.getLogger("pyraft.host.connected_client")  # the name that programs configure

_READING_SECONDS: Final = 0.05
_REST_SECONDS: Final = 0.005
"""When queries have taken `_READING_SECONDS` in one turn of the loop, the groups get this time for their own work."""


class ClientPort:
    """The limits that the clients of a port share, and how much of them is used."""

    def __init__(self, limits: ClientLimits) -> None:
        self.limits = limits
        self._usage = PortUsage()
        self.log = QuietLog(logger)
        self._readers: dict[ConnectedClient, None] = {}
        """Those with reads to answer, in the order in which they are served."""
        self._is_reading_due = False

    @property
    def bytes(self) -> int:
        """Bytes of all requests under way."""
        return self._usage.bytes

    @property
    def clients(self) -> dict[ConnectedClient, None]:
        """Those that are connected, and have said which group they want."""
        return self._usage.clients

    def serve_reads(self, client: ConnectedClient) -> None:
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
