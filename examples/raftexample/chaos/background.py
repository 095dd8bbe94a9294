"""Background tasks that are cancelled when an `async with` block ends."""

from __future__ import annotations

import asyncio
from types import TracebackType
from typing import Self


class Background:
    """Base class that cancels its background tasks when `async with` ends."""

    def __init__(self) -> None:
        self._tasks: list[asyncio.Task[None]] = []

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
