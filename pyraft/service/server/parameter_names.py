"""Lets a node refuse a client whose copy of a method has the parameters in another order.

    request    NAMED | the names, separated by commas | 0 | the request
    query      NAMED, to which the reply is 1 if all nodes take such requests, and else 0

Arguments travel by position. The port checks the names and removes them, so they never reach the log. A client asks
first, because the refusal of a request that it has sent twice would leave the outcome unknown.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from pyraft.host import RequestRefusedError
from pyraft.service.statemachine.method import Method

NAMED: Final = b"\xffnamed"
NAMES_LEVEL: Final = 4
_ASK_AGAIN_SECONDS: Final = 10.0


class NameSender:
    """Decides whether a client sends the names with its calls of the application's methods."""

    def __init__(self) -> None:
        self._are_taken = False
        self._asked_at = -math.inf

    async def prefix(self, method: Method, read: Callable[[bytes], Awaitable[bytes]]) -> bytes:
        """Return what goes before a call of `method`. `read` sends a query to the service."""
        if not self._are_taken and asyncio.get_running_loop().time() >= self._asked_at + _ASK_AGAIN_SECONDS:
            await self.has_level(read)
        return b"%b%b\0" % (NAMED, method.parameter_list) if self._are_taken else b""

    async def has_level(self, read: Callable[[bytes], Awaitable[bytes]]) -> bool:
        """Return True if the service has `NAMES_LEVEL`, which is that of fenced writes too. Ask until it has."""
        if not self._are_taken:
            now = asyncio.get_running_loop().time()
            with suppress(RequestRefusedError):  # The node's release lacks the query.
                self._are_taken = await read(NAMED) == b"\1"
            self._asked_at = now
        return self._are_taken


def split_names(data: bytes) -> tuple[bytes, bytes]:
    """Return the names that a client has sent, if any, and its request."""
    if not data.startswith(NAMED):
        return b"", data
    names, _, request = data[len(NAMED) :].partition(b"\0")
    return names, request


def check_order(method: Method, names: bytes) -> None:
    """Raise RequestRefusedError if one of a client's `names` has another position here. It may be unknown here."""
    if names and names != method.parameter_list:
        for position, name in enumerate(names.decode(errors="replace").split(",")):
            if name in method.parameters and method.parameters.index(name) != position:
                raise RequestRefusedError(
                    "version",
                    f"the nodes' {method.title} has the parameters ({', '.join(method.parameters)}), and this client "
                    f"passes {name} in position {position + 1}: give the client the nodes' code",
                )
