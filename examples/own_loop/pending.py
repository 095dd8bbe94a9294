"""Lets callers wait for the outcome of a Raft request, and batches concurrent calls into one request."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from enum import Enum, auto
from typing import Any, Final, Generic, TypeVar

from pyraft import ProposalDroppedError, ReadDroppedError

T = TypeVar("T")

TAG_BYTES: Final = 16
TIMEOUT_SECONDS: Final = 5.0
_RETRY_SECONDS: Final = 0.25
_BATCH_BYTES: Final = 1 << 20


class UnavailableError(Exception):
    """A request has no answer. `may_still_happen` is False if this attempt certainly has no effect."""

    def __init__(self, may_still_happen: bool, reason: str = "no quorum has answered in time") -> None:
        super().__init__(may_still_happen)
        self.may_still_happen = may_still_happen
        self.reason = reason

    def __str__(self) -> str:
        outcome = "may have happened, or may still happen" if self.may_still_happen else "has no effect"
        return f"{self.reason}; this attempt {outcome}"


class InvalidItemError(ValueError):
    """A batch was not submitted, because one of its items is invalid."""


class Repeat(Enum):
    """The policy for resubmitting a request that the node has already accepted."""

    NEVER = auto()
    FOR_NEW_LEADER = auto()
    REGULARLY = auto()


class Requests:
    """Tracks pending requests. Raft may lose one silently, so each has a random tag that the Ready loop must
    confirm.
    """

    def __init__(self, wake_loop: Callable[[], None], current_term: Callable[[], int]) -> None:
        self._wake_loop = wake_loop
        self._current_term = current_term
        self._loop = asyncio.get_running_loop()
        self._waiting: dict[bytes, asyncio.Future[Any]] = {}
        self._applied_term = 0
        self._new_leader: asyncio.Future[None] = self._loop.create_future()

    async def run(self, submit: Callable[[bytes], None], repeat: Repeat) -> Any:
        """Call `submit(tag)`, and return the result later passed to `finish(tag)`. Raises UnavailableError.

        A request that the node drops, as during an election, is always submitted again.
        """
        deadline = self._loop.time() + TIMEOUT_SECONDS
        tag = os.urandom(TAG_BYTES)
        outcome = self._waiting[tag] = self._loop.create_future()
        accepted_in_term = 0
        try:
            while not outcome.done():
                # A later term has begun without applying the request. It is probably lost, but may still be in flight.
                is_lost = 0 < accepted_in_term < self._applied_term
                if is_lost and repeat is Repeat.NEVER:
                    raise UnavailableError(may_still_happen=True, reason="the leader has changed")
                seconds_left = deadline - self._loop.time()
                if seconds_left <= 0:
                    raise UnavailableError(may_still_happen=accepted_in_term > 0)
                if not accepted_in_term or is_lost or repeat is Repeat.REGULARLY:
                    with suppress(ProposalDroppedError, ReadDroppedError):
                        submit(tag)
                        accepted_in_term = self._current_term()
                        self._wake_loop()
                timeout = min(_RETRY_SECONDS, seconds_left)
                await asyncio.wait([outcome, self._new_leader], timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
            return outcome.result()
        finally:
            del self._waiting[tag]

    def finish(self, tag: bytes, result: Any = None, *, error: Exception | None = None) -> None:
        """Complete the request with this tag if it is pending on this node. Duplicates from retries are ignored."""
        outcome = self._waiting.get(tag)
        if outcome is None or outcome.done():
            return
        if error is None:
            outcome.set_result(result)
        else:
            outcome.set_exception(error)

    def note_applied(self, term: int) -> None:
        """Record the term of an applied entry. If the term is new, wake all pending requests."""
        if term > self._applied_term:
            self._applied_term = term
            self._new_leader.set_result(None)
            self._new_leader = self._loop.create_future()


class Batcher(Generic[T]):
    """Batches the items added in one event loop iteration into one call of `run`, which returns a result per item.

    The callers share one log entry, one tag and one timeout, which is what makes the node fast. Once a batch holds
    `_BATCH_BYTES`, further items start another.
    """

    def __init__(self, run: Callable[[list[T]], Awaitable[list[Any]]]) -> None:
        self._run = run
        self._loop = asyncio.get_running_loop()
        self._tasks: set[asyncio.Task[None]] = set()  # asyncio holds only weak references to tasks
        self._items: list[T] = []
        self._callers: list[asyncio.Future[Any]] = []
        self._room = 0

    def add(self, item: T, size: int = 0) -> asyncio.Future[Any]:
        """Return a future for the result of `item`."""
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

    async def _run_batch(self, items: list[T], callers: list[asyncio.Future[Any]]) -> None:
        await asyncio.sleep(0)  # With an eager task factory, the batch would otherwise start empty.
        if items is self._items:
            self._room = 0  # Close the batch: a read added later could miss a write that completed before it.
        try:
            for caller, result in zip(callers, await self._run(items), strict=True):
                if not caller.done():  # The caller may have been cancelled.
                    caller.set_result(result)
        except Exception as error:
            if isinstance(error, InvalidItemError) and len(items) > 1:  # Try each alone, so that the others succeed.
                await asyncio.gather(*(self._run_batch([items[i]], [callers[i]]) for i in range(len(items))))
            for caller in callers:
                if not caller.done():
                    caller.set_exception(error)
