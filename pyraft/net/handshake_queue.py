"""Spreads a burst of TLS handshakes over many iterations of the event loop, so that heartbeats go out in between.

The costly step of a handshake is the answer to the client's first bytes. The loop computes it as soon as they arrive on
a socket that it has taken over. So a socket is held back until they are there, and only then joins the queue.
"""

from __future__ import annotations

import asyncio
import socket
from collections import deque
from typing import Final

from pyraft.util import native

_PER_ITERATION: Final = 4
"""This must exceed the one connection that a port accepts per iteration, or a steady stream would fill the queue."""


class HandshakeQueue:
    """The connections of one listening socket that wait to begin TLS. Each may be silent for `seconds`."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._waiting: deque[asyncio.Event] = deque()
        """A call of `_release` is scheduled exactly while this is not empty."""

    async def wait(self, end: socket.socket) -> None:
        """Return when the handshake on `end` may begin. On TimeoutError or cancellation, close `end`.

        There is no wait on Windows, or for a simulated socket, because those loops cannot watch it.
        """
        if not native.CAN_WATCH_CONNECTIONS or not isinstance(end, socket.SocketType):
            return
        try:
            await self._wait_for_bytes(end)
            if not self._waiting:
                asyncio.get_running_loop().call_soon(self._release)
            self._waiting.append(released := asyncio.Event())
            await released.wait()
        except BaseException:
            end.close()
            raise

    async def _wait_for_bytes(self, end: socket.socket) -> None:
        readable = asyncio.Event()
        stop_watching = native.watch_listener(asyncio.get_running_loop(), end, readable.set)
        try:
            async with asyncio.timeout(self._seconds):
                await readable.wait()
        except TimeoutError:
            if not readable.is_set():  # After a stall, the loop sees the bytes and the deadline together.
                raise TimeoutError(f"it has not begun its TLS handshake within {self._seconds:g} s") from None
        finally:
            stop_watching()

    def _release(self) -> None:
        for _ in range(min(_PER_ITERATION, len(self._waiting))):
            self._waiting.popleft().set()
        if self._waiting:
            asyncio.get_running_loop().call_soon(self._release)
