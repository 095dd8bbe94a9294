"""Transactions: what their function gets, and the loops that run it until it commits. docs/tables.md is the manual."""

from __future__ import annotations

import asyncio
import inspect
import os
import sys
import time
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, Final, TypeVar, overload

from pyraft.blocks import Held, LockLostError
from pyraft.host import HostError, NotServedError
from pyraft.service.callers import BlockingCaller, Caller
from pyraft.service.parts.attempt import Attempt, Listing, Rerun
from pyraft.service.parts.contention import HotKeyWait, Queues
from pyraft.service.parts.keys import Items
from pyraft.service.parts.table import Readable, Table, codec_of, whole_key

D = TypeVar("D")
R = TypeVar("R")
V = TypeVar("V")

_RUNNING: Final[ContextVar[Attempt | None]] = ContextVar("pyraft.service.transaction", default=None)
_NOT_AWAITED: Final = "a read of the transaction was never awaited; write `await tx.get(...)`"


class _Writes:
    """What needs no answer, and so is the same for asyncio and for threads."""

    _attempt: Attempt

    def set(self, table: Table[V], key: str, value: V, *, ttl: float | None = None) -> None:
        """Write a value at the commit, as it is now. `ttl`: as in `Keys.set`.

        Raises TypeError unless the value would come back equal and of its class; TransactionTooLargeError.
        """
        self._attempt.set(table, key, value, ttl)

    def delete(self, table: Table[Any], key: str) -> None:
        """Delete a key at the commit, if it is there."""
        self._attempt.delete(table, key)

    def fence(self, lock: Held) -> None:
        """Commit only if `lock` is still held then; otherwise `transact` raises LockLostError."""
        self._attempt.fence(lock)


class Transaction(_Writes):
    """What the function of `transact` gets. Keys lack the prefix of their table. All reads are as of one moment, and
    show the transaction's own writes. They raise StoredValueError, TransactionTooLargeError, and as `call`.
    """

    def __init__(self, caller: Caller, attempt: Attempt) -> None:
        """Use `transact`."""
        self._caller = caller
        self._attempt = attempt
        self._reads: list[Coroutine[Any, Any, Any]] = []

    @overload
    def get(self, table: Readable[V], key: str) -> Coroutine[Any, Any, V | None]: ...
    @overload
    def get(self, table: Table[V], key: str, default: V) -> Coroutine[Any, Any, V]: ...
    @overload
    def get(self, table: Table[V], key: str, default: D) -> Coroutine[Any, Any, V | D]: ...
    def get(self, table: Any, key: str, default: object = None) -> Coroutine[Any, Any, Any]:
        """With `await`: return a copy of the value of `key`, or `default` if it is absent."""
        self._attempt.check_open()
        self._reads.append(read := self._get(table, whole_key(table, key), default))
        return read

    async def _get(self, table: Table[Any], key: str, default: object) -> Any:
        data = await self._attempt.get(self._caller, key, len(table.prefix))
        return default if data is None else self._attempt.records.decode(codec_of(table), key, data)

    def items(
        self, table: Table[V], prefix: str = "", *, after: str | None = None, limit: int | None = None
    ) -> Coroutine[Any, Any, Items[V]]:
        """With `await`: return the keys that begin with `prefix`, or a page of them, as `Keys.items` does. A key that
        comes or goes in that range is a conflict too.
        """
        self._attempt.check_open()
        self._reads.append(read := self._items(table, _span(table, prefix, after, limit)))
        return read

    async def _items(self, table: Table[V], span: tuple[str, int, str | None, int | None]) -> Items[V]:
        return _as_items(table, await self._attempt.items(self._caller, *span), self._attempt)

    def _close_forgotten(self) -> bool:
        """Return True if a read was never begun."""
        is_forgotten = False
        for read in self._reads:
            if inspect.getcoroutinestate(read) == inspect.CORO_CREATED:
                read.close()
                is_forgotten = True
        return is_forgotten


class BlockingTransaction(_Writes):
    """`Transaction` whose reads block."""

    def __init__(self, client: BlockingCaller, attempt: Attempt) -> None:
        """Use `transact` of a blocking client."""
        self._client = client
        self._attempt = attempt

    @overload
    def get(self, table: Readable[V], key: str) -> V | None: ...
    @overload
    def get(self, table: Table[V], key: str, default: V) -> V: ...
    @overload
    def get(self, table: Table[V], key: str, default: D) -> V | D: ...
    def get(self, table: Any, key: str, default: object = None) -> Any:
        """As `Transaction.get`."""
        key = whole_key(table, key)
        data = self._read(lambda client: self._attempt.get(client, key, len(table.prefix)))
        return default if data is None else self._attempt.records.decode(codec_of(table), key, data)

    def items(
        self, table: Table[V], prefix: str = "", *, after: str | None = None, limit: int | None = None
    ) -> Items[V]:
        """As `Transaction.items`."""
        span = _span(table, prefix, after, limit)
        return _as_items(table, self._read(lambda client: self._attempt.items(client, *span)), self._attempt)

    def _read(self, work: Callable[[Any], Coroutine[Any, Any, R]]) -> R:
        self._attempt.check_open()
        try:
            return run_without_effect(self._client, work)
        except HostError as error:
            self._attempt.failure = error
            raise


def _span(
    table: Table[Any], prefix: str, after: str | None, limit: int | None
) -> tuple[str, int, str | None, int | None]:
    if limit is not None and type(limit) is not int:
        raise TypeError(f"expected a limit as int, got {type(limit).__name__}")
    if limit is not None and limit < 1:
        raise ValueError(f"expected a limit of at least 1, got {limit}")
    return whole_key(table, prefix), len(table.prefix), None if after is None else whole_key(table, after), limit


def _as_items(table: Table[V], listing: Listing, attempt: Attempt) -> Items[V]:
    pairs, last, more = listing
    cut, codec = len(table.prefix), codec_of(table)
    items: Items[V] = Items((key[cut:], attempt.records.decode(codec, key, data)) for key, data in pairs)
    items.revision, items.more, items.last = attempt.revision, more, None if last is None else last[cut:]
    return items


def run_without_effect(client: BlockingCaller, work: Callable[[Any], Coroutine[Any, Any, R]]) -> R:
    """Run something that commits nothing in a blocking client, which would not know that when it is closed."""
    try:
        return client.run(work)
    except NotServedError as error:
        error.may_still_happen = False
        raise


async def run_function(
    caller: Caller, function: Callable[..., Awaitable[R]], args: Any, kwargs: Any, attempt: Attempt
) -> R:
    """Run the function of `AsyncParts.transact` once."""
    _check_not_nested()
    tx, token = Transaction(caller, attempt), _RUNNING.set(attempt)
    try:
        if not inspect.isawaitable(running := function(tx, *args, **kwargs)):
            raise TypeError(f"expected `async def`, got {function!r}; a plain `def` is for the blocking client")
        result = await running
    except Exception as error:
        if attempt.conflict is None and tx._close_forgotten():
            error.add_note(_NOT_AWAITED)
        raise
    finally:
        if _RUNNING.get() is attempt:  # unless the coroutine is being destroyed, in another context
            _RUNNING.reset(token)
    if attempt.conflict is None and tx._close_forgotten():
        raise RuntimeError(_NOT_AWAITED)
    return result


async def until_committed(queues: Queues, run: Callable[[Attempt], Awaitable[R]]) -> tuple[R, Attempt]:
    """Run attempts until one is committed; return it, and its result."""
    loop = asyncio.get_running_loop()
    waiting, task = HotKeyWait(queues, loop.time()), asyncio.current_task(loop)
    try:
        while True:
            attempt, cancelling = Attempt(), task.cancelling() if task else 0
            try:
                result = await run(attempt)
            except BaseException as error:
                if not _should_retry(attempt, error):
                    raise
                if sys.version_info < (3, 13) and isinstance(error, BaseExceptionGroup):
                    if task and task.cancelling() > cancelling:
                        task.uncancel()  # a TaskGroup leaves its own request behind
            finally:
                attempt.is_open = False
            if _is_ready(attempt):
                await waiting.commit(attempt)
            if attempt.conflict is None:
                if not attempt.revision:
                    await queues.check_level()
                return result, attempt
            if task and task.cancelling() > cancelling:  # the function has swallowed it, perhaps with the conflict
                raise asyncio.CancelledError
            await waiting.wait(attempt)
    except GeneratorExit:  # its loop is gone
        waiting = HotKeyWait(queues, 0.0)
        raise
    finally:
        attempt.failure = None  # Its traceback refers to the attempt, which would be a cycle.
        if waiting.has_places:
            await waiting.leave()


def transact_blocking(client: BlockingCaller, queues: Queues, function: Callable[..., R], args: Any, kwargs: Any) -> R:
    """See `BlockingParts.transact`."""
    _check_not_nested()
    waiting, process, has_waited = HotKeyWait(queues, time.monotonic()), os.getpid(), False
    try:
        while True:
            token = _RUNNING.set(attempt := Attempt())
            try:
                result = function(BlockingTransaction(client, attempt), *args, **kwargs)
                if inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
                    getattr(result, "close", bool)()
                    raise TypeError(f"expected a plain `def`, got {function!r}; `async def` is for an AsyncClient")
            except BaseException as error:
                if not _should_retry(attempt, error):
                    raise
            finally:
                attempt.is_open = False
                _RUNNING.reset(token)
            if _is_ready(attempt):
                client.run(lambda _: waiting.commit(attempt))
            if attempt.conflict is None:
                if not attempt.revision:
                    run_without_effect(client, lambda _: queues.check_level())
                return result
            has_waited = True
            run_without_effect(client, lambda _: waiting.wait(attempt))
    finally:
        attempt.failure = None  # As in `until_committed`.
        if has_waited and os.getpid() == process:
            with suppress(HostError):  # the client is closed
                client.run(lambda _: waiting.leave())


def _check_not_nested() -> None:
    if (outer := _RUNNING.get()) is not None and outer.is_open:
        raise RuntimeError("transactions cannot be nested; pass `tx` to the inner function instead")


def _should_retry(attempt: Attempt, error: BaseException) -> bool:
    """Return True if the function runs again although it has raised: after a conflict, unless it was interrupted."""
    if isinstance(error, BaseExceptionGroup):
        return all(_should_retry(attempt, inner) for inner in error.exceptions)
    is_interrupted = isinstance(error, LockLostError) or not isinstance(error, Exception | Rerun)
    return attempt.conflict is not None and not is_interrupted


def _is_ready(attempt: Attempt) -> bool:
    """Return True if there is something to commit. Raises the error of a read that the function has caught."""
    attempt.check_process()
    if attempt.conflict is None and attempt.failure is not None:
        raise attempt.failure
    return attempt.conflict is None and attempt.has_commit
