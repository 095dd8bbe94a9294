"""Lets a node refuse a client whose copy of a method has the parameters in another order.

    request    NAMED | the names, separated by commas | 0 | the request

Arguments travel by position. The port checks the names and removes them, so they never reach the log.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from pyraft.host import RequestRefusedError
from pyraft.service.statemachine.method import Method

_NAMED: Final = b"\xffnamed"
_ASK_AGAIN_SECONDS: Final = 10.0
"""How long a client leaves out the names after a node has not known their format."""


class NameSender:
    """Adds the names to a client's calls of the application's methods, unless its node is too old to take them."""

    def __init__(self) -> None:
        self._paused_until = 0.0

    async def send(self, method: Method, request: bytes, send: Callable[[bytes], Awaitable[bytes]]) -> bytes:
        """Return the reply that `send` gets for `request`, a call of `method`."""
        if method.part or not method.parameters:
            return await send(request)
        if self._paused_until and asyncio.get_running_loop().time() < self._paused_until:
            return await send(request)
        try:
            return await send(b"%b%b\0%b" % (_NAMED, method.parameter_list, request))
        except RequestRefusedError as refusal:
            if refusal.code != "version" or "no such format" not in refusal.reason:
                raise
        reply = await send(request)  # This is refused too if the names were not the reason.
        self._paused_until = asyncio.get_running_loop().time() + _ASK_AGAIN_SECONDS
        return reply


def split_names(data: bytes) -> tuple[bytes, bytes]:
    """Return the names that a client has sent, if any, and its request."""
    if not data.startswith(_NAMED):
        return b"", data
    names, _, request = data[len(_NAMED) :].partition(b"\0")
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
