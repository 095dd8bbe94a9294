"""Workers: threads for work that would hold up the event loop, a bounded number for each kind of it.

What one kind waits for must not stop another: a snapshot that takes long does not keep a log from its disk. Name
look-ups have threads of their own in `pyraft.host.net`, the log store has one (`pyraft.host.log.writer`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import CancelledError, Executor, ThreadPoolExecutor
from functools import cached_property, partial
from typing import Any, Protocol, TypeVar, cast

T = TypeVar("T")


class Closable(Protocol):
    """Something that has to be closed."""

    def close(self) -> None:
        """Let go of it."""
        ...


C = TypeVar("C", bound=Closable)


class Workers:
    """Threads that make, install or move snapshots."""

    def __init__(self, threads: int = 2) -> None:
        self._threads = threads
        self._jobs: dict[asyncio.Future[Any], None] = {}

    # Each group has workers, and most never use them. Two idle executors would be a fifth of a group's objects.

    @cached_property
    def _executor(self) -> ThreadPoolExecutor:
        return ThreadPoolExecutor(max_workers=self._threads, thread_name_prefix="snapshots")

    @cached_property
    def _long(self) -> ThreadPoolExecutor:
        return ThreadPoolExecutor(max_workers=self._threads, thread_name_prefix="making snapshots")

    async def run(self, work: Callable[[], T], *, is_long: bool = False) -> T:
        """Do `work` in a thread, and return or raise what it does. `is_long`: it may take hours, and has threads that
        nothing else waits for. If the caller is cancelled, work that has not begun is dropped.

        Raises RuntimeError if the workers are closed before it begins.
        """
        is_wanted = True
        job = self.start(lambda: work() if is_wanted else None, is_long=is_long)
        try:
            await asyncio.wait([job])  # does not cancel it: `join` has to know when its thread is through
        finally:
            is_wanted = False
        if job.cancelled():
            raise RuntimeError("the host is closed, and its threads take no more work")
        return cast(T, job.result())

    def start(self, work: Callable[[], T], *, is_long: bool = False) -> asyncio.Future[T]:
        """As `run`, but return a future."""
        job = in_thread(self._long if is_long else self._executor, work)
        self._jobs[job] = None
        job.add_done_callback(self._forget)
        return job

    def _forget(self, job: asyncio.Future[Any]) -> None:
        del self._jobs[job]
        if not job.cancelled():
            job.exception()  # whoever wanted it may have been cancelled

    async def open(
        self, work: Callable[[], C], ended: Callable[[], None] = lambda: None, *, is_long: bool = False
    ) -> C:
        """Do `work`, whose result has to be closed: here if nobody waits for it any more. `ended` is called on the
        event loop when the thread is through, whoever still waits.
        """
        opening = asyncio.ensure_future(self.run(work, is_long=is_long))
        opening.add_done_callback(lambda _: ended())
        return await or_close(opening)

    def close(self) -> None:
        """Take no more work; what is under way ends by itself."""
        for executor in (self._executor, self._long):
            executor.shutdown(wait=False, cancel_futures=True)

    async def join(self) -> None:
        """As `close`, and wait for the end of what is under way."""
        self.close()
        if self._jobs:
            await asyncio.wait(self._jobs)


def in_thread(executor: Executor | None, work: Callable[[], T]) -> asyncio.Future[T]:
    """As the loop's `run_in_executor`. Once the main thread has ended, executors take no work, but a host may still be
    used or closed, by `atexit` or another thread: then `work` runs here.
    """
    loop, work = asyncio.get_running_loop(), partial(_run, work)
    try:
        return loop.run_in_executor(executor, work)
    except RuntimeError:
        if not _is_exiting():
            raise
    done: asyncio.Future[T] = loop.create_future()
    try:
        done.set_result(work())
    except Exception as error:
        done.set_exception(error)
    return done


def _run(work: Callable[[], T]) -> T:
    try:
        return work()
    except (StopIteration, asyncio.CancelledError, CancelledError) as error:  # a future cannot carry these
        raise RuntimeError(f"{type(error).__name__} was raised") from error


def as_error(raised: BaseException) -> Exception:
    """Return what the application's code has raised as an Exception. Its CancelledError is no cancellation of ours."""
    if isinstance(raised, Exception):
        return raised
    error = RuntimeError(f"{type(raised).__name__} was raised")
    error.__cause__ = raised
    return error


def _is_exiting() -> bool:
    """Return True if not even a new executor takes work."""
    with ThreadPoolExecutor(1) as executor:
        try:
            executor.submit(int)
        except RuntimeError as error:
            return "shutdown" in str(error)
    return False


async def outlive(work: Awaitable[T]) -> T:
    """Return or raise what `work` does. If the caller is cancelled, the work goes on.

    As `asyncio.shield`. But from Python 3.14 on that gives an error which comes later to the loop's exception handler,
    as if nobody had expected it.
    """
    working = asyncio.ensure_future(work)
    if not working.done():
        try:
            await asyncio.wait([working])
        except asyncio.CancelledError:
            working.add_done_callback(lambda done: done.cancelled() or done.exception())
            raise
    try:
        return working.result()
    finally:
        del work, working  # They have the error, whose traceback has this frame: that would be a cycle.


async def or_close(opening: asyncio.Future[C]) -> C:
    """Wait for something that has to be closed: it goes on if the caller is cancelled, and is closed then."""
    try:
        return await outlive(opening)
    except asyncio.CancelledError:
        opening.add_done_callback(_close)
        raise


def _close(opening: asyncio.Future[C]) -> None:
    if not opening.cancelled() and opening.exception() is None:
        opening.result().close()
