"""How callers wait: for the outcome of a request to Raft, and in batches that share one request."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, Generic, TypeVar

from pyraft import ProposalDroppedError, ReadDroppedError

T = TypeVar("T")

TAG_BYTES: Final = 16
TIMEOUT_SECONDS: Final = 5.0
_RETRY_SECONDS: Final = 0.25
_BATCH_BYTES: Final = 1 << 20


class UnavailableError(Exception):
    """No quorum has answered in time. `may_still_happen` is False if this attempt certainly has no effect."""

    def __init__(self, may_still_happen: bool) -> None:
        super().__init__(may_still_happen)
        self.may_still_happen = may_still_happen

    def __str__(self) -> str:
        outcome = "may have happened, or may still happen" if self.may_still_happen else "has no effect"
        return f"no quorum has answered in time; this attempt {outcome}"


class Requests:
    """Raft can lose a request without a word. So each has a random tag, and waits until the Ready loop sees that."""

    def __init__(self, wake_loop: Callable[[], None]) -> None:
        self._wake_loop = wake_loop
        self._waiting: dict[bytes, asyncio.Future[None]] = {}

    async def run(self, submit: Callable[[bytes], None], *, is_repeatable: bool) -> None:
        """Call `submit(tag)`, and wait for `finish(tag)`. Raises UnavailableError.

        A request that the node drops, as during an election, is submitted again. One that the node has accepted is
        submitted again only if it `is_repeatable`.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + TIMEOUT_SECONDS
        tag = os.urandom(TAG_BYTES)
        outcome = self._waiting[tag] = loop.create_future()
        is_accepted = False
        try:
            while not outcome.done():
                if loop.time() >= deadline:
                    raise UnavailableError(may_still_happen=is_accepted)
                if is_repeatable or not is_accepted:
                    with suppress(ProposalDroppedError, ReadDroppedError):
                        submit(tag)
                        is_accepted = True
                        self._wake_loop()
                await asyncio.wait([outcome], timeout=_RETRY_SECONDS)
            outcome.result()
        finally:
            del self._waiting[tag]

    def finish(self, tag: bytes, error: Exception | None = None) -> None:
        """End the request with this tag, if it waits on this node."""
        if tag in self._waiting:
            _settle([self._waiting[tag]], error)


class Batcher(Generic[T]):
    """Collects the items of one turn of the event loop for one call of `run`.

    The callers then share an entry, a tag and a timeout, which is what makes the node fast.
    """

    def __init__(self, run: Callable[[list[T]], Awaitable[None]]) -> None:
        self._run = run
        self._loop = asyncio.get_running_loop()
        self._tasks: set[asyncio.Task[None]] = set()  # asyncio itself keeps no reference to them
        self._items: list[T] = []
        self._callers: list[asyncio.Future[None]] = []
        self._room = 0

    def add(self, item: T, size: int = 0) -> asyncio.Future[None]:
        """Return a future for the outcome of the batch that gets `item`."""
        if self._room <= 0:
            self._open_batch()
        caller = self._loop.create_future()
        self._items.append(item)
        self._callers.append(caller)
        self._room -= size
        return caller

    def _open_batch(self) -> None:
        self._items = []
        self._callers = []
        self._room = _BATCH_BYTES
        task = self._loop.create_task(self._run_batch(self._items, self._callers))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _run_batch(self, items: list[T], callers: list[asyncio.Future[None]]) -> None:
        await asyncio.sleep(0)  # An eager task would otherwise begin before it has any item.
        if items is self._items:
            self._room = 0  # A read that joined from now on could miss a write that has ended before it began.
        try:
            await self._run(items)
        except Exception as error:
            _settle(callers, error)
        else:
            _settle(callers, None)


def _settle(futures: list[asyncio.Future[None]], error: Exception | None) -> None:
    for future in futures:
        if future.done():  # Its caller was cancelled, or a repeated request has come back twice.
            continue
        if error is None:
            future.set_result(None)
        else:
            future.set_exception(error)
