"""Acquires or waits for the lock that a transaction takes on a contended (hot) key or prefix.

While the lock `tx:NAME` has any token, replicas refuse the commits of others that write there. If each such writer
queued for the lock, it would keep the lock in existence for the next writer, for ever. So waiting writers announce
themselves with a token in a second lock, which refuses no commit:

- At a key they queue, unless other writers are announced. Writers thus never follow each other without a gap.
- At a prefix they wait outside the queue, so that reports can share the lock. No report begins while they wait.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from typing import Final

from pyraft.service.locks.keyed_lock import LoopKey, loop_key
from pyraft.service.locks.lock import Locks
from pyraft.service.store.commits import HOT
from pyraft.service.store.errors import LocksFullError
from pyraft.service.store.state import PartsState
from pyraft.service.tables.attempt import HotName
from pyraft.service.tables.hot_lock_task import LockHolder

LOCK_TTL: Final = 2.0
"""For so long a dead process keeps others from a hot key."""
_WAITING: Final = "(waiting)"
"""Put before a name, it makes the name of the second lock."""
_FIRST_POLL_SECONDS: Final = 0.001
_LAST_POLL_SECONDS: Final = 0.02
_MOST_POLLS: Final = 50


class _Batch:
    """The writers of one loop that wait at a name. They cost one token, and go on together."""

    def __init__(self, wait: Callable[[_Batch], AbstractAsyncContextManager[None]], seconds: float) -> None:
        self.writers = 0
        self.has_lock = False
        self.holder = LockHolder([wait(self)], seconds)


class HotLocks:
    """Those of one node or client. Each call raises as `Caller.call`."""

    def __init__(self, locks: Locks) -> None:
        self._locks = locks
        self._batches: dict[LoopKey, _Batch] = {}

    @asynccontextmanager
    async def hold(self, name: HotName, is_exclusive: bool) -> AsyncIterator[None]:
        """Keep writers from `name` for a block. Readers of a range do not disturb each other, so they need not be
        exclusive. Raises LocksFullError.
        """
        if not name.is_key:
            await self._let_writers_pass(name.text)
        lock = self._lock if name.is_key or is_exclusive else self._token
        async with lock(name.text):
            yield

    async def _let_writers_pass(self, prefix: str) -> None:
        """Wait before requesting the lock, because even a token that is given back at once refuses commits."""
        if await self._poll_until_free(_WAITING + prefix):
            async with self._lock(_WAITING + prefix):
                pass  # The writers that were ahead have committed.

    @asynccontextmanager
    async def pass_as_writer(self, name: HotName) -> AsyncIterator[bool]:
        """Wait for those who have the lock now. Commit within the block; its value is True if that has the lock."""
        key = loop_key(name.text)
        batch = self._batches.get(key)
        if batch is None or batch.holder.has_entered:
            batch = _Batch(partial(self._wait_as_writers, name), self._locks.caller.call_seconds)
            self._batches[key] = batch
        batch.writers += 1
        try:
            with suppress(LocksFullError):  # Retry without the lock: it only reduces conflicts.
                await batch.holder.enter()
            yield batch.has_lock
        finally:
            batch.writers -= 1
            if not batch.writers:
                if self._batches.get(key) is batch:
                    del self._batches[key]
                batch.holder.cancel()

    @asynccontextmanager
    async def _wait_as_writers(self, name: HotName, batch: _Batch) -> AsyncIterator[None]:
        text = name.text
        async with AsyncExitStack() as stack:
            if name.is_key:
                must_queue = text in await self._poll_until_free(text, _WAITING + text)
                if must_queue:
                    await stack.enter_async_context(self._token(_WAITING + text))
            else:
                await stack.enter_async_context(self._token(_WAITING + text))
                # Workers of 0.4 do not let waiting writers go first, so the lock may never be free.
                must_queue = text in await self._poll_until_free(text)
            if must_queue:
                await stack.enter_async_context(self._lock(text))
                batch.has_lock = True
            yield

    def _lock(self, name: str) -> AbstractAsyncContextManager[object]:
        return self._locks.hold(HOT + name, LOCK_TTL, None)

    def _token(self, name: str) -> AbstractAsyncContextManager[object]:
        return self._locks.join(HOT + name, LOCK_TTL)

    async def _poll_until_free(self, *names: str) -> list[str]:
        """Wait until one of the locks has no token, for about a second at most; return those that still have one."""
        pause = _FIRST_POLL_SECONDS
        for _ in range(_MOST_POLLS):
            locked = await self._find_locked(*names)
            if len(locked) < len(names):
                break
            await asyncio.sleep(pause)
            pause = min(1.5 * pause, _LAST_POLL_SECONDS)
        return locked

    async def _find_locked(self, *names: str) -> list[str]:
        # As if each name were a table, so that the answer has no wider ones.
        wanted = {name: len(name) for name in names}
        *_, locked = await self._locks.caller.look(PartsState.read, (0, {}, []), [], 0, wanted, None)
        return locked
