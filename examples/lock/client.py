"""A client of the lock service: takes a lock, renews it while it is used, and gives it back."""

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
        """Take the lock `name` for `seconds`; return None if somebody has it. `owner` is for people."""
        slept, asked_at = suspended(), now()
        token = int(await self.write(f"lock {name} {owner} {seconds}"))
        return Lock(name, token, asked_at + seconds, slept=slept) if token else None

    async def renew(self, lock: Lock, seconds: int) -> bool:
        """Begin the lease anew; return False if it had ended."""
        slept, asked_at = suspended(), now()
        if await self.write(f"renew {lock.name} {lock.token} {seconds}") != "1":
            return False
        lock.until, lock.slept = asked_at + seconds, slept
        return True

    async def unlock(self, lock: Lock) -> bool:
        """Give `lock` back; return False if its lease had ended."""
        lock.until = 0.0
        return await self.write(f"unlock {lock.name} {lock.token}") == "1"

    @asynccontextmanager
    async def locked(self, name: str, owner: str, seconds: int = 10) -> AsyncIterator[Lock]:
        """Wait for the lock, and renew its lease of `seconds` until the end of the block."""
        # It is renewed at once, since most of it may have passed in the search for a leader.
        while (lock := await self.try_lock(name, owner, seconds)) is None or not await self.renew(lock, seconds):
            await asyncio.sleep(seconds / 10)
        renewal = asyncio.create_task(keep_renewed(lock, lambda: self.renew(lock, seconds), seconds, _NO_ANSWER))
        try:
            yield lock
        finally:
            renewal.cancel()
            await asyncio.wait({renewal})
            if lock.is_held:
                with suppress(*_NO_ANSWER):  # then its lease ends it
                    await self.unlock(lock)
