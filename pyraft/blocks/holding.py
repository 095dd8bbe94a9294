"""Holding: a lease as its holder sees it. The holder counts by its own clock, from before it sent the request."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

_RETRY_SECONDS: Final = 0.05


class LockLostError(Exception):
    """The holder of a lock could not renew it in time. Somebody else may have it now."""


def now() -> float:
    """Return the time of the running event loop, or the monotonic time in a thread without one.

    uvloop's time stands still while a callback runs, so the monotonic clock that it follows is read instead.
    """
    try:
        loop = asyncio.get_running_loop()
    except RuntimeError:
        return time.monotonic()
    return time.monotonic() if type(loop).__module__.startswith("uvloop") else loop.time()


@dataclass(slots=True)
class Held:
    """A lock that this process was given."""

    name: str
    token: int
    """Higher than that of every earlier holder. Send it with every request to what the lock protects."""
    until: float
    """The time (`now`) up to which nobody else can have it."""

    @property
    def is_held(self) -> bool:
        """False if somebody else may have it. If it is true, it need not be when the next line runs: it is the token
        that protects.
        """
        return now() < self.until

    def check(self) -> None:
        """Raise LockLostError unless `is_held`."""
        if not self.is_held:
            raise LockLostError(f"the lock {self.name!r} with token {self.token} is not held any more")


async def keep_renewed(
    held: Held, renew: Callable[[], Awaitable[bool]], seconds: float, no_answer: tuple[type[Exception], ...]
) -> None:
    """Renew a lease whenever a third of it has passed; return when it is lost.

    `seconds`: for how long the holder relies on a renewal. `renew` returns False if the lease has ended; if it raises
    one of `no_answer`, it is called again.
    """
    while (left := held.until - now()) > 0:
        with suppress(TimeoutError, *no_answer):
            async with asyncio.timeout(left):
                await asyncio.sleep(max(min(_RETRY_SECONDS, seconds / 10), left - seconds * 2 / 3))
                asked_at = now()
                is_renewed = await renew()
            # Once `is_held` was false, it stays so.
            held.until = asked_at + seconds if is_renewed and held.is_held else 0.0
