"""A rate limiter in bytes per second."""

from __future__ import annotations

import asyncio
from typing import Final

_LATE_SECONDS: Final = 0.2
"""Maximum unused time that carries over, so that a task which wakes up late can catch up."""


class Rate:
    """A byte rate limit that several tasks share."""

    def __init__(self, bytes_per_second: int) -> None:
        """Set the limit; 0 means no limit."""
        self._bytes_per_second = bytes_per_second
        self._free_at = 0.0

    async def take(self, size: int) -> float:
        """Wait until `size` bytes may pass, and return the seconds waited."""
        if not self._bytes_per_second:
            return 0.0
        now = asyncio.get_running_loop().time()
        self._free_at = max(self._free_at, now - _LATE_SECONDS) + size / self._bytes_per_second
        seconds = max(0.0, self._free_at - now)
        await asyncio.sleep(seconds)
        return seconds
