"""Holds a transaction's locks in a separate task, so that losing one does not interrupt the transaction."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import AbstractAsyncContextManager, AsyncExitStack

from pyraft.blocks import LockLostError
from pyraft.host import HostError
from pyraft.service.store.errors import LocksFullError


class LockHolder:
    """A task that enters async context managers in order, and holds them until cancelled or for at most `seconds`."""

    def __init__(self, blocks: Iterable[AbstractAsyncContextManager[object]], seconds: float) -> None:
        self._entered = asyncio.Event()
        self._error: Exception | None = None
        self._task = asyncio.create_task(self._hold(blocks, seconds))
        self._task.add_done_callback(lambda _: self._entered.set())

    @property
    def has_entered(self) -> bool:
        """True once the task has entered all context managers or has ended, so `enter` would not wait."""
        return self._entered.is_set()

    async def enter(self) -> None:
        """Wait until all context managers are entered. Raises LocksFullError and the errors of `Caller.call`."""
        await self._entered.wait()
        if self._error is not None:
            raise self._error

    def cancel(self) -> None:
        """Cancel the task without waiting for it."""
        if not self._task.get_loop().is_closed():
            self._task.cancel()

    async def leave(self) -> None:
        """Cancel the task, and wait until it has exited its context managers."""
        self.cancel()
        await asyncio.wait([self._task])

    async def _hold(self, blocks: Iterable[AbstractAsyncContextManager[object]], seconds: float) -> None:
        try:
            async with AsyncExitStack() as stack:
                for block in blocks:
                    await stack.enter_async_context(block)
                self._entered.set()
                await asyncio.sleep(seconds)
        except (HostError, LocksFullError) as error:
            if not self.has_entered:
                self._error = error
        except LockLostError:
            pass  # Go on without the lock: it only reduces conflicts.
