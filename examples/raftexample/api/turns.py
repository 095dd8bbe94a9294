"""Turns: spreads costly work over the turns of the event loop.

One confirmed read, one change or one restarted proxy can wake a thousand requests. If all were served in one turn, the
node would send no heartbeat for seconds. Work is measured in bytes, since its time is roughly proportional to them.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final, TypeVar

T = TypeVar("T")

TURN_BYTES: Final = 512 << 10
"""A turn takes no further job once it has handled so much."""
JOB_BYTES: Final = 4 << 10
"""What a job costs besides the bytes that it handles."""


class Turns:
    """Runs jobs in order: at once while the turn has room, and otherwise in a later one."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._waiting: deque[Callable[[], None]] = deque()
        self._spent = 0

    @property
    def has_room(self) -> bool:
        """Whether a job would run at once. That is also true when a job begins."""
        return self._spent < TURN_BYTES

    def spend(self, size: int = 0) -> None:
        """Count one job that has handled `size` bytes."""
        if not self._spent:
            self._loop.call_soon(self._next_turn)
        self._spent += JOB_BYTES + size

    def call(self, job: Callable[[], None]) -> None:
        """Run `job`, which calls `spend` and never raises."""
        if self.has_room:
            job()
        else:
            self._waiting.append(job)

    async def run(self, job: Callable[[], T]) -> T:
        """Return the result of `job`, which calls `spend`. It is dropped if the caller is cancelled first."""
        if self.has_room:
            return job()
        result: asyncio.Future[T] = self._loop.create_future()
        self._waiting.append(partial(_settle, result, job))
        return await result

    def _next_turn(self) -> None:
        self._spent = 0
        while self._waiting and self.has_room:
            self._waiting.popleft()()


def _settle(result: asyncio.Future[T], job: Callable[[], T]) -> None:
    if not result.cancelled():
        try:
            result.set_result(job())
        except Exception as error:
            result.set_exception(error)
