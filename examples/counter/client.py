"""A client that finds the leader, keeps using it, and retries each request until it gets a response.

Each write carries a session ID and a sequence number, so it is applied only once even if it is resent because a failed
leader lost the response.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from itertools import cycle
from random import random

ATTEMPT_SECONDS = 6.0
"""Timeout for one attempt, after which the client tries another server. A server itself gives up after 5 seconds."""


class RefusedError(Exception):
    """The server rejected the request for good. The message says why."""


class Client:
    """A client session with the group served at `servers` (each `host:port`). Concurrent requests run one at a time."""

    def __init__(self, servers: Sequence[str], *, seconds: float = 30.0) -> None:
        """Create a client that retries each request for up to `seconds`."""
        self._servers = cycle(servers)
        self._server = next(self._servers)
        """The address of the presumed leader."""
        self._connection: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self._seconds = seconds
        self._session = ""
        self._number = 0
        self._turn = asyncio.Lock()

    async def write(self, request: str) -> str:
        """Apply `request` at most once, and return the reply.

        Raises RefusedError, or TimeoutError if no server responds in time. After a timeout, the request may have been
        applied, or may still be applied until a later request is.
        """
        async with self._turn:
            self._session = self._session or await self._ask("register")
            self._number += 1
            return await self._ask(f"write {self._session} {self._number} {request}")

    async def read(self, question: str = "") -> str:
        """Return the result of the query `question`. Raises the same errors as `write`."""
        async with self._turn:
            return await self._ask(f"read {question}")

    def close(self) -> None:
        """Close the connection; the next request opens another."""
        if self._connection is not None:
            self._connection[1].close()
            self._connection = None

    async def _ask(self, line: str) -> str:
        """Send `line` to the presumed leader, following redirects and trying other servers until one serves it."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._seconds
        delay = 0.0  # the first redirection is followed at once
        while True:
            try:
                async with asyncio.timeout(ATTEMPT_SECONDS):
                    kind, _, text = (await self._exchange(line)).partition(" ")
            except OSError as error:  # includes TimeoutError
                kind, text = "lost", f"{self._server}: {error.strerror or error or 'no answer'}"
            if kind == "ok":
                return text
            if kind == "error":
                raise RefusedError(text)
            if kind != "again":
                self.close()
                self._server = text if kind == "leader" and text else next(self._servers)
            if loop.time() + delay > deadline:
                raise TimeoutError(f"no answer within {self._seconds:g} s: {text or 'no leader is known'}")
            await asyncio.sleep(delay)
            delay = min(1.0, 2 * delay + 0.05 * random())

    async def _exchange(self, line: str) -> str:
        """Send `line` and return the response. On any error, close the connection: a response may be in flight."""
        connection, self._connection = self._connection, None
        if connection is None:
            host, _, port = self._server.rpartition(":")
            connection = await asyncio.open_connection(host, int(port))
        reader, writer = connection
        try:
            writer.write(line.encode() + b"\n")
            answer = await reader.readline()
            if not answer.endswith(b"\n"):
                raise ConnectionError("the connection was closed")
            self._connection = connection
            return answer[:-1].decode()
        finally:
            if self._connection is None:
                writer.close()


class CounterClient(Client):
    """A client of `examples.counter.server`."""

    async def add(self, amount: int) -> int:
        """Add `amount` once, and return the new value. Raises the same errors as `write`."""
        return int(await self.write(str(amount)))

    async def get(self) -> int:
        """Return the value, including all previously acknowledged additions. Raises the same errors as `read`."""
        return int(await self.read())
