"""A client of the lock service. It acquires a lock, renews its lease while in use, and releases it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from examples.counter.client import Client, RefusedError
from pyraft.blocks import Held as Lock
from pyraft.blocks import keep_renewed, now, suspended

__all__ = ["Lock", "LockClient"]

_NO_ANSWER = (RefusedError, TimeoutError)


class LockClient(Client):
    """A client of `examples.lock.server`."""

    async def try_lock(self, name: str, owner: str, seconds: int) -> Lock | None:
        """Acquire the lock `name` for `seconds`, or return None if it is held. `owner` is only a readable label."""
        slept, asked_at = suspended(), now()
        token = int(await self.write(f"lock {name} {owner} {seconds}"))
        return Lock(name, token, asked_at + seconds, slept=slept) if token else None

    async def renew(self, lock: Lock, seconds: int) -> bool:
        """Restart the lock's lease. Return False if it had already expired."""
        slept, asked_at = suspended(), now()
        if await self.write(f"renew {lock.name} {lock.token} {seconds}") != "1":
            return False
        lock.until, lock.slept = asked_at + seconds, slept
        return True

    async def unlock(self, lock: Lock) -> bool:
        """Release `lock`. Return False if its lease had already expired."""
        lock.until = 0.0
        return await self.write(f"unlock {lock.name} {lock.token}") == "1"

    @asynccontextmanager
    async def locked(self, name: str, owner: str, seconds: int = 10) -> AsyncIterator[Lock]:
        """Wait for the lock, and renew its lease of `seconds` until the end of the block."""
        # Renew immediately, because finding the leader may have used up most of the lease.
        while (lock := await self.try_lock(name, owner, seconds)) is None or not await self.renew(lock, seconds):
            await asyncio.sleep(seconds / 10)
        renewal = asyncio.create_task(keep_renewed(lock, lambda: self.renew(lock, seconds), seconds, _NO_ANSWER))
        try:
            yield lock
        finally:
            renewal.cancel()
            await asyncio.wait({renewal})
            if lock.is_held:
                with suppress(*_NO_ANSWER):  # if the unlock fails, the lease expires on its own
                    await self.unlock(lock)
