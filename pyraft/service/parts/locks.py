"""Locks that renew themselves, and interrupt a holder that has lost them.

Callers in one process wait for each other first, so a process has at most one token in the queue of a lock.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import AsyncIterator, Awaitable, Coroutine
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from typing import Any, Final, Generic, TypeVar

from pyraft.blocks import Held, LockLostError, keep_renewed, now
from pyraft.host import HostError
from pyraft.service.callers import Caller
from pyraft.service.parts.errors import LockTimeoutError
from pyraft.service.parts.state import PartsState, Place
from pyraft.service.parts.timing import milliseconds
from pyraft.service.parts.waiting import wait_for

T = TypeVar("T")

logger = logging.getLogger(__name__)

RELIED_ON: Final = 0.8
"""The share of `ttl` that a holder relies on. The rest allows each clock to run 10 % too fast or too slow."""
LEAST_TTL: Final = 0.1
_RELEASE_SECONDS: Final = 1.0
"""How long the end of a block waits for the release. It goes on afterwards."""


@dataclass(slots=True)
class _Gate:
    """The callers in this process that want one lock."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    callers: set[object] = field(default_factory=set)


class UsedOnce(Generic[T]):
    """A lock or turn that explains a second `async with`, which an `asyncio.Lock` would allow."""

    def __init__(self, block: AbstractAsyncContextManager[T]) -> None:
        self._block = block
        self._is_used = False

    async def __aenter__(self) -> T:
        if self._is_used:
            raise RuntimeError("this has been used in an `async with` before; call lock() or turn() for each block")
        self._is_used = True
        return await self._block.__aenter__()

    async def __aexit__(self, *exception: Any) -> bool | None:
        return await self._block.__aexit__(*exception)


class Locks:
    """The locks of one node or client."""

    def __init__(self, caller: Caller) -> None:
        self.caller = caller
        self._gates: dict[tuple[int, asyncio.AbstractEventLoop, str], _Gate] = {}
        """By process, loop and name: a client may be forked, or used by several loops."""
        self._tasks: set[asyncio.Task[Any]] = set()

    @asynccontextmanager
    async def hold(self, name: str, ttl: float, timeout: float | None, owner: object = None) -> AsyncIterator[Held]:
        """Hold a lock for a block; see `AsyncParts.lock`. `owner`: who asks, if that is not the running task."""
        milliseconds("ttl", ttl, LEAST_TTL)
        if timeout is not None:
            milliseconds("timeout", timeout, 0)
        if not isinstance(name, str):
            raise TypeError(f"expected the name of a lock as str, got {type(name).__name__}")
        async with AsyncExitStack() as stack:
            try:
                async with asyncio.timeout(timeout or None):
                    await stack.enter_async_context(
                        self._pass_gate(name, owner or asyncio.current_task(), timeout != 0)
                    )
                    held, renewal = await self._acquire(name, ttl, timeout != 0)
            except TimeoutError:
                raise LockTimeoutError(f"the lock {name!r} was not acquired within {timeout} s") from None
            try:
                async with _interrupted(held, renewal):
                    yield held
            finally:
                await self._leave(held, renewal)

    async def _leave(self, held: Held, renewal: asyncio.Task[None]) -> None:
        """Release the lock at the end of its block. A holder that has lost it does not wait for the answer."""
        if renewal.get_loop().is_closed():  # the block's coroutine is being destroyed
            return
        patience = min(_RELEASE_SECONDS, held.until - now())
        release = self._give_up(held, renewal)
        if patience > 0:
            await asyncio.wait([release], timeout=patience)

    @asynccontextmanager
    async def _pass_gate(self, name: str, owner: object, waits: bool) -> AsyncIterator[None]:
        """Keep the other callers of this process away from the lock. Raises TimeoutError unless it `waits`."""
        key = (os.getpid(), asyncio.get_running_loop(), name)
        gate = self._gates.setdefault(key, _Gate())
        if gate.callers and not waits:
            raise TimeoutError
        if owner in gate.callers:
            raise RuntimeError(f"this caller has the lock {name!r} already, and would wait for itself")
        gate.callers.add(owner)
        try:
            async with gate.lock:
                yield
        finally:
            gate.callers.remove(owner)
            if not gate.callers:
                del self._gates[key]

    async def _acquire(self, name: str, ttl: float, waits: bool) -> tuple[Held, asyncio.Task[None]]:
        """Return the lock, and the task that renews it. Raises TimeoutError unless it `waits`."""
        has_warned = False
        while True:
            asked_at = now()
            token, place = await self._enqueue(name, ttl, waits)
            if place is Place.GONE:
                raise TimeoutError
            held = Held(name, token, asked_at + RELIED_ON * ttl)
            renewal = self._start(self._renew(held, ttl))
            try:
                if await self._becomes_first(held, place):
                    return held, renewal
            except (Exception, asyncio.CancelledError):
                self._give_up(held, renewal)
                raise
            await asyncio.wait([self._give_up(held, renewal)])
            if not has_warned:
                logger.warning("lock %r: no answer within its ttl of %s s; trying again. Is ttl too short?", name, ttl)
                has_warned = True

    async def _enqueue(self, name: str, ttl: float, waits: bool) -> tuple[int, Place]:
        """Ask for a token. If the caller is cancelled meanwhile, the token is released when it comes."""
        asking = self._start(self.caller.call(PartsState.enqueue, name, milliseconds("ttl", ttl), waits))
        try:
            return await asyncio.shield(asking)
        except asyncio.CancelledError:
            self._start(self._release_unwanted(name, asking))
            raise

    async def _becomes_first(self, held: Held, place: Place) -> bool:
        """Wait in the queue; return False if the token's lease ends first."""
        while place is Place.WAITING and held.is_held:
            with suppress(TimeoutError):
                async with asyncio.timeout(held.until - now()):
                    place = await wait_for(self.caller, Place.WAITING.__ne__, PartsState.place, held.name, held.token)
        return place is Place.FIRST and held.is_held

    async def _renew(self, held: Held, ttl: float) -> None:
        def renew() -> Awaitable[bool]:
            return self.caller.call(PartsState.renew, held.name, held.token, milliseconds("ttl", ttl))

        await keep_renewed(held, renew, RELIED_ON * ttl, (HostError,))

    def _give_up(self, held: Held, renewal: asyncio.Task[None]) -> asyncio.Task[None]:
        """Stop renewing; return the task that releases the token."""
        renewal.cancel()
        held.until = 0.0
        return self._start(self._release(held.name, held.token))

    async def _release(self, name: str, token: int) -> None:
        with suppress(HostError):  # then its lease ends it
            await self.caller.call(PartsState.release, name, token)

    async def _release_unwanted(self, name: str, asking: asyncio.Task[tuple[int, Place]]) -> None:
        with suppress(HostError):
            await self._release(name, (await asking)[0])

    def _start(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run something that may outlive its caller. It ends at the latest when the node or the client is closed."""
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task


@asynccontextmanager
async def _interrupted(held: Held, renewal: asyncio.Task[None]) -> AsyncIterator[None]:
    """Cancel the block when `renewal` ends, and raise LockLostError in its place, as `asyncio.timeout` does."""
    lost = f"the lock {held.name!r} with token {held.token} could not be renewed in time; another may have it now"
    is_inside = True

    def interrupt(_: object) -> None:
        if is_inside:
            held.until = 0.0
            limit.reschedule(0)

    try:
        async with asyncio.timeout(None) as limit:
            renewal.add_done_callback(interrupt)
            try:
                yield
            finally:
                is_inside = False
    except TimeoutError as error:
        if not limit.expired():
            raise
        raise LockLostError(lost) from error.__cause__
    if not held.is_held:
        raise LockLostError(lost)
