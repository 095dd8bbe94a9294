"""Flag: what `asyncio.Event` does, in a tenth of its memory. Each group has five, and mostly nobody waits for them."""

from __future__ import annotations

import asyncio


class Flag:
    """As `asyncio.Event`."""

    __slots__ = ("_event", "_is_set")

    def __init__(self) -> None:
        self._is_set = False
        self._event: asyncio.Event | None = None
        """What callers wait for; it is made for the first of them, and dropped once it is set."""

    def is_set(self) -> bool:
        """Return True from `set` until `clear`."""
        return self._is_set

    def set(self) -> None:
        """Wake all who wait."""
        self._is_set = True
        if self._event is not None:
            self._event.set()
            self._event = None

    def clear(self) -> None:
        """Let `wait` wait again."""
        self._is_set = False

    async def wait(self) -> None:
        """Return once it is set."""
        if not self._is_set:
            if self._event is None:
                self._event = asyncio.Event()
            await self._event.wait()
