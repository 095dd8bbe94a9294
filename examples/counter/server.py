"""A replicated counter and its client protocol, in which each request and each response is one line of text.

    register                        create a session; a client does this once
    write SESSION NUMBER REQUEST    apply REQUEST to the state machine; a client numbers its requests from 1
    read QUESTION                   query the state machine; the result reflects all acknowledged writes

    ok REPLY          the state machine's reply, or the session ID
    leader ADDRESS    retry at ADDRESS, which is empty if no leader is known
    again REASON      a temporary failure; it is safe to retry
    error REASON      a permanent failure; retrying will not help

`Service` is not specific to counters: `examples.lock` uses it too.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Callable, Coroutine, Sequence
from typing import Protocol

from pyraft.host import (
    ClientNumber,
    Group,
    Host,
    HostError,
    HostOptions,
    NotLeaderError,
    NotServedError,
    RemovedError,
    Request,
    StateMachine,
)

logger = logging.getLogger(__name__)


class Application(StateMachine, Protocol):
    """A state machine that also answers read-only queries."""

    def answer(self, question: bytes) -> bytes:
        """Answer a query without changing the state. Raises ValueError if the query is invalid."""
        ...


class Counter:
    """A state machine that holds one number. Each request adds to it and gets the new value as its reply."""

    def __init__(self) -> None:
        self.value = 0

    def apply(self, requests: Sequence[Request]) -> list[bytes]:
        """Add each amount, and reply with the new value or an error."""
        return [self._add(request.data) for request in requests]

    def capture(self) -> Callable[[], bytes]:
        """Capture the value for a snapshot."""
        value = self.value
        return lambda: b"%d" % value

    def install(self, data: bytes) -> None:
        """Restore the value from a snapshot."""
        self.value = int(data)

    def answer(self, question: bytes) -> bytes:
        """Return the counter's value, whatever the query."""
        return b"%d" % self.value

    def _add(self, amount: bytes) -> bytes:
        if not re.fullmatch(rb"[+-]?[0-9]{1,18}", amount):
            return b"expected a number of at most 18 digits"
        self.value += int(amount)
        return b"%d" % self.value


class Service:
    """Serves the clients of one group on this node."""

    def __init__(self, group: Group, application: Application) -> None:
        self._group = group
        self._application = application

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one client until it disconnects. This is the callback for `asyncio.start_server`."""
        try:
            while (line := await reader.readline()).endswith(b"\n"):
                writer.write(await self._answer(line[:-1]) + b"\n")
                await writer.drain()
        except (ConnectionError, ValueError):
            pass  # the client disconnected, or sent a line longer than 64 KiB
        finally:
            writer.close()

    async def _answer(self, line: bytes) -> bytes:
        try:
            return b"ok " + await self._do(line)
        except NotLeaderError as error:
            return b"leader " + error.client_address.encode()
        except RemovedError:
            return b"leader "  # this node was removed, so the client must try another
        except NotServedError as error:
            return b"again " + error.reason.encode()
        except (HostError, ValueError) as error:
            return b"error " + str(error).encode()

    async def _do(self, line: bytes) -> bytes:
        verb, _, rest = line.partition(b" ")
        if verb == b"register":
            return b"%d" % await self._group.register_client()
        if verb == b"write":
            session, number, request = rest.split(b" ", 2)
            # A client sends one request at a time, so it no longer needs the replies to earlier ones (`low`).
            client = ClientNumber(int(session), int(number), low=int(number))
            return await self._group.propose(request, client=client, forward=False)
        if verb == b"read":
            await self._group.read(forward=False)
            return self._application.answer(rest)
        raise ValueError("expected register, write or read")


async def serve(host: Host, group: Group, application: Application) -> None:
    """Serve clients at `HostOptions.client_address` until the host fails, then raise its error."""
    address, _, port = host.options.client_address.rpartition(":")
    server = await asyncio.start_server(Service(group, application).serve, address, int(port))
    logger.info("node %d serves clients at %s", host.node, host.options.client_address)
    try:
        raise await host.failure
    finally:
        server.close()


def run_server(main: Coroutine[None, None, None]) -> None:
    """Like `asyncio.run`, but not on the default loop of Windows, where one early reset can close a port for good."""
    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        runner.run(main)


async def run(options: HostOptions) -> None:
    """Run one node of the counter."""
    async with await Host.open(options) as host:
        counter = Counter()
        group = await host.open_group("counter", counter)
        await serve(host, group, counter)
