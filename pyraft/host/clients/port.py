"""ClientPort holds what all clients of one port share: its limits, and the time budget for their queries."""

from __future__ import annotations

import asyncio
import time
from typing import Final

from pyraft.host.clients.connection import ConnectedClient, PortUsage
from pyraft.host.net.frames import encode_refusal
from pyraft.host.options import ClientLimits
from pyraft.net.connection import Connection
from pyraft.net.quiet_log import QuietLog
from pyraft.net.refusal import Refusal
from pyraft.user_input import escaped_logger

logger = escaped_logger(__name__)

_READING_SECONDS: Final = 0.05
_PAUSE_SECONDS: Final = 0.005
"""Seconds to pause after queries have used `_READING_SECONDS` in one go, so that the groups can do their own work."""


class ClientPort:
    """The limits that the clients of a port share, and how much of them is used."""

    def __init__(self, limits: ClientLimits) -> None:
        self.limits = limits
        self._usage = PortUsage()
        self.log = QuietLog(logger)
        self._readers: dict[ConnectedClient, None] = {}
        """The clients with reads to answer, in round-robin order."""
        self._is_reading_due = False

    @property
    def bytes(self) -> int:
        """The total bytes of all requests in flight."""
        return self._usage.bytes

    @property
    def clients(self) -> dict[ConnectedClient, None]:
        """The connected clients that have named their group."""
        return self._usage.clients

    def serve_reads(self, client: ConnectedClient) -> None:
        """Schedule the reads of `client` to be answered, round-robin with those of other clients."""
        self._readers[client] = None
        if not self._is_reading_due:
            self._is_reading_due = True
            asyncio.get_running_loop().call_soon(self._read)

    def _read(self) -> None:
        loop = asyncio.get_running_loop()
        # uvloop's time does not advance during a callback
        clock = time.monotonic if type(loop).__module__.startswith("uvloop") else loop.time
        end = clock() + _READING_SECONDS
        try:
            while self._readers and clock() < end:
                client = next(iter(self._readers))
                del self._readers[client]
                client.answer_reads(clock, end)
        finally:
            self._is_reading_due = bool(self._readers)
            if self._readers:
                loop.call_at(clock() + _PAUSE_SECONDS, self._read)

    @property
    def served(self) -> int:
        """The number of clients."""
        return len(self.clients)

    def refuse(self, connection: Connection, code: Refusal, text: str) -> None:
        """Log and send the reason for refusing a client, then close its connection."""
        self.log.warn(0, f"a client was refused: {text}")
        connection.finish(encode_refusal(code, text))
