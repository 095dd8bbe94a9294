"""Sessions: numbers a client's writes, so that the store applies each once however often it is sent.

The store forgets and refuses all numbers that are WINDOW or more below one that it has applied. So skipping numbers
shuts out a write that was given up, and frees the replies that nobody awaits.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Final

from .errors import RefusedError
from .values import Once

WINDOW: Final = 64
"""A node keeps the replies to so many numbers of a session, up to its highest."""


class Sessions:
    """One client's current session. `register` returns the id of a new one."""

    def __init__(self, register: Callable[[], Awaitable[int]]) -> None:
        self._register = register
        self._session = 0
        self._last = 0
        """The highest number so far. It goes on in a new session."""
        self._open: dict[int, None] = {}
        """The numbers of the writes that may still be sent, in order."""
        self._turn = asyncio.Lock()
        self._has_moved = asyncio.Event()

    @asynccontextmanager
    async def number(self, check: Callable[[], None]) -> AsyncIterator[Once]:
        """Wait for room in the window, in turn with other writes, and hold a number there until the block ends.

        `check` is called after the wait, and may give up by raising. Raises what `register` raises, too.
        """
        async with self._turn:
            while self._open and self._last - next(iter(self._open)) + 1 >= WINDOW:
                self._has_moved.clear()
                await self._has_moved.wait()
            check()
            self._session = self._session or await self._register()
            self._last += 1 if self._open or not self._last else WINDOW
            once = Once(self._session, self._last)
            self._open[once.number] = None
        try:
            yield once
        except BaseException as error:
            if not isinstance(error, RefusedError):  # It may still be on its way.
                self._last = max(self._last, once.number + WINDOW - 1)
            raise
        finally:
            del self._open[once.number]
            self._has_moved.set()

    def forget(self, session: int) -> None:
        """Let the next write register anew, unless another has already replaced `session`."""
        if session == self._session:
            self._session = 0
