"""Locks that renew themselves, and interrupt a holder that has lost them.

Callers in one process wait for each other first, so a process has at most one token in the queue of a lock.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Any, Final, Generic, TypeVar

from pyraft.blocks import Held, LockLostError, keep_renewed, now, suspended
from pyraft.host import HostError, NotServedError
from pyraft.service.callers import Caller
from pyraft.service.parts.errors import LockTimeoutError
from pyraft.service.parts.keyed_lock import KeyedLock
from pyraft.service.parts.noting import NotingCalls, Outcome
from pyraft.service.parts.state import PartsState, Place
from pyraft.service.parts.timing import milliseconds
from pyraft.service.parts.waiting import wait_for

T = TypeVar("T")

logger = logging.getLogger(__name__)

RELIED_ON: Final = 0.8
"""The share of `ttl` that a holder relies on. The rest allows each clock to run 10 % too fast or too slow."""
LEAST_TTL: Final = 0.1
_RELEASE_SECONDS: Final = 1.0
"""How long the end of a block, or a waiter that gives up, waits for the release. It goes on afterwards."""
_CLOSE_SECONDS: Final = 2.0
_CLOSED: Final = "the client is closed, or the node is stopping"


@dataclass(slots=True)
class _Use:
    """A task that waits for a lock, or holds it. `interrupt` makes it give up."""

    task: asyncio.Task[Any] | None
    interrupt: Callable[[], object]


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
        self.calls = NotingCalls(caller)
        self._gates = KeyedLock()
        self._tasks: set[asyncio.Task[Any]] = set()
        self._unfinished: dict[asyncio.Future[Any], _Use | None] = {}
        """What closing waits for: the end of each use, and the tasks that release tokens."""
        self.is_closed = False

    async def close(self, caller: asyncio.Task[Any] | None) -> None:
        """Interrupt the waiters and holders of this loop, and `settle`. A lock is released only when its block has
        ended, so one that the task `caller` holds is left to its lease.
        """
        self.is_closed = True
        for use in self._unfinished_here().values():
            if use is not None and use.task is not caller:
                use.interrupt()
        await self.settle(lambda task: task is not caller)

    async def settle(self, is_ending: Callable[[asyncio.Task[Any]], object] = asyncio.Task.cancelling) -> None:
        """Wait, for a short time at most, until the tokens of those that have given up or are ending are released."""
        with suppress(TimeoutError):
            async with asyncio.timeout(_CLOSE_SECONDS):
                while ends := [
                    end
                    for end, use in self._unfinished_here().items()
                    if use is None or (use.task is not None and is_ending(use.task))
                ]:
                    await asyncio.wait(ends)

    def _unfinished_here(self) -> dict[asyncio.Future[Any], _Use | None]:
        loop = asyncio.get_running_loop()
        return {end: use for end, use in self._unfinished.copy().items() if end.get_loop() is loop and not end.done()}

    @asynccontextmanager
    async def hold(
        self, name: str, ttl: float, timeout: float | None, owner: object = None, outcome: Outcome | None = None
    ) -> AsyncIterator[Held]:
        """Hold a lock for a block; see `AsyncParts.lock`. `owner`: who asks, if that is not the running task.
        `outcome`: that of a turn, which is logged with the release.
        """
        milliseconds("ttl", ttl, LEAST_TTL)
        if timeout is not None:
            milliseconds("timeout", timeout, 0)
        if not isinstance(name, str):
            raise TypeError(f"expected the name of a lock as str, got {type(name).__name__}")
        if self.is_closed:
            raise NotServedError(_CLOSED, may_still_happen=False)
        async with AsyncExitStack() as stack:
            try:
                async with asyncio.timeout(timeout or None) as limit:
                    use = _Use(asyncio.current_task(), lambda: None if limit.expired() else limit.reschedule(0))
                    stack.callback(self._end_use, end := asyncio.get_running_loop().create_future())
                    self._unfinished[end] = use
                    await stack.enter_async_context(self._pass_gate(name, owner or use.task, timeout != 0))
                    held, renewal = await self._acquire(name, ttl, timeout != 0)
            except TimeoutError:
                if self.is_closed:
                    raise NotServedError(_CLOSED, may_still_happen=False) from None
                raise LockTimeoutError(f"the lock {name!r} was not acquired within {timeout} s") from None
            use.interrupt = renewal.cancel
            if self.is_closed:
                renewal.cancel()
            try:
                async with _interrupted(held, renewal):
                    yield held
            finally:
                await self._leave(held, renewal, outcome)

    def _end_use(self, end: asyncio.Future[None]) -> None:
        del self._unfinished[end]
        if not end.get_loop().is_closed():
            end.set_result(None)

    async def _leave(self, held: Held, renewal: asyncio.Task[None], outcome: Outcome | None) -> None:
        """Release the lock at the end of its block. A holder that has lost it does not wait for the answer."""
        if renewal.get_loop().is_closed():  # the block's coroutine is being destroyed
            return
        patience = _RELEASE_SECONDS if renewal.cancelled() else min(_RELEASE_SECONDS, held.seconds_left)
        release = self._give_up(held, renewal, outcome)
        if patience > 0:
            await asyncio.wait([release], timeout=patience)

    def _pass_gate(self, name: str, owner: object, waits: bool) -> AbstractAsyncContextManager[None]:
        """Keep the other callers of this process away from the lock. Raises TimeoutError unless it `waits`."""
        callers = self._gates.users(name)
        if callers and not waits:
            raise TimeoutError
        if owner in callers:
            raise RuntimeError(f"this caller has the lock {name!r} already, and would wait for itself")
        return self._gates.hold(name, owner)

    async def _acquire(self, name: str, ttl: float, waits: bool) -> tuple[Held, asyncio.Task[None]]:
        """Return the lock, and the task that renews it. Raises TimeoutError unless it `waits`."""
        has_warned = False
        while True:
            slept, asked_at = suspended(), now()
            token, place = await self._enqueue(name, ttl, waits)
            if place is Place.GONE:
                raise TimeoutError
            held = Held(name, token, asked_at + RELIED_ON * ttl, slept=slept)
            renewal = self._start(self._renew(held, ttl))
            try:
                if await self._becomes_first(held, place):
                    return held, renewal
            except (Exception, asyncio.CancelledError):
                await asyncio.wait([self._give_up(held, renewal)], timeout=_RELEASE_SECONDS)
                raise
            await asyncio.wait([self._give_up(held, renewal)])
            if not has_warned:
                logger.warning("lock %r: no answer within its ttl of %s s; trying again. Is ttl too short?", name, ttl)
                has_warned = True

    async def _enqueue(self, name: str, ttl: float, waits: bool) -> tuple[int, Place]:
        """Ask for a token. If the caller is cancelled meanwhile, the token is released when it comes."""
        asking = self._start(self.calls.enqueue(name, milliseconds("ttl", ttl), waits))
        try:
            return await asyncio.shield(asking)
        except asyncio.CancelledError:
            await asyncio.wait([self._start_release(self._release_unwanted(name, asking))], timeout=_RELEASE_SECONDS)
            raise

    async def _becomes_first(self, held: Held, place: Place) -> bool:
        """Wait in the queue; return False if the token's lease ends first."""
        while place is Place.WAITING and held.is_held:
            with suppress(TimeoutError):
                async with asyncio.timeout(held.seconds_left):
                    place = await wait_for(self.caller, Place.WAITING.__ne__, PartsState.place, held.name, held.token)
        return place is Place.FIRST and held.is_held

    async def _renew(self, held: Held, ttl: float) -> None:
        def renew() -> Awaitable[bool]:
            return self.caller.call(PartsState.renew, held.name, held.token, milliseconds("ttl", ttl))

        await keep_renewed(held, renew, RELIED_ON * ttl, (HostError,))

    def _give_up(self, held: Held, renewal: asyncio.Task[None], outcome: Outcome | None = None) -> asyncio.Task[None]:
        """Stop renewing; return the task that releases the token."""
        renewal.cancel()
        held.until = 0.0
        return self._start_release(self._release(held.name, held.token, outcome))

    async def _release(self, name: str, token: int, outcome: Outcome | None = None) -> None:
        with suppress(HostError):  # then its lease ends it
            await self.calls.release(name, token, outcome)

    async def _release_unwanted(self, name: str, asking: asyncio.Task[tuple[int, Place]]) -> None:
        with suppress(HostError):
            await self._release(name, (await asking)[0])

    def _start_release(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        self._unfinished[task] = None
        task.add_done_callback(self._unfinished.pop)
        return task

    def _start(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run something that may outlive its caller. It ends at the latest when the node or the client is closed."""
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task


@asynccontextmanager
async def _interrupted(held: Held, renewal: asyncio.Task[None]) -> AsyncIterator[None]:
    """Cancel the block when `renewal` ends, and raise LockLostError in its place, as `asyncio.timeout` does."""
    is_inside = True

    def lost() -> LockLostError:
        why = f"is renewed no more: {_CLOSED}" if renewal.cancelled() else "could not be renewed in time"
        return LockLostError(f"the lock {held.name!r} with token {held.token} {why}; another may have it now")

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
        raise lost() from error.__cause__
    if not held.is_held:
        raise lost()
