"""KeyedLock: an `asyncio.Lock` for each name, which exists only while somebody holds it or waits for it."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

LoopKey = tuple[int, asyncio.AbstractEventLoop, str]


@dataclass(slots=True)
class _Queue:
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    users: set[object] = field(default_factory=set)


class KeyedLock:
    """A FIFO lock per name, for the tasks of one event loop."""

    def __init__(self) -> None:
        self._queues: dict[LoopKey, _Queue] = {}

    def __bool__(self) -> bool:
        """Return True if any name is in use."""
        return bool(self._queues)

    def users(self, name: str) -> Collection[object]:
        """Return the users in the running event loop that hold or wait for `name`."""
        queue = self._queues.get(loop_key(name))
        return () if queue is None else queue.users

    @asynccontextmanager
    async def hold(self, name: str, user: object) -> AsyncIterator[None]:
        """Hold `name` for a block. `user` stands for the caller, and must not be among the name's `users` yet."""
        key = loop_key(name)
        queue = self._queues.setdefault(key, _Queue())
        queue.users.add(user)
        try:
            async with queue.lock:
                yield
        finally:
            queue.users.remove(user)
            if not queue.users:
                del self._queues[key]


def loop_key(name: str) -> LoopKey:
    """Return a key for `name` in this process and event loop, since forks and other loops cannot share a lock."""
    return os.getpid(), asyncio.get_running_loop(), name
