"""Workers: bounded thread pools for work that would block the event loop.

Each kind of work has its own threads, so that a slow snapshot, for example, cannot delay log writes. DNS lookups have
their threads in `pyraft.net.resolver`, and the log store has one in `pyraft.host.log.writer`.
"""

from __future__ import annotations

import asyncio
import errno
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import CancelledError, Executor, ThreadPoolExecutor
from contextvars import copy_context
from functools import cached_property, partial
from typing import Any, Final, Protocol, TypeVar, cast

T = TypeVar("T")

THREAD_ADVICE: Final = "raise the limit on threads, such as pids.max, TasksMax or `ulimit -u`"


class _DefaultExecutorError(OSError, RuntimeError):
    """The event loop's executor has refused a job. It is a RuntimeError too, since that executor may be shut down."""


class Closable(Protocol):
    """Something that has to be closed."""

    def close(self) -> None:
        """Release the resource."""
        ...


C = TypeVar("C", bound=Closable)


class Workers:
    """Threads that make, install or move snapshots."""

    def __init__(self, threads: int = 2) -> None:
        self._threads = threads
        self._jobs: dict[asyncio.Future[Any], None] = {}
        self._is_closed = False

    # The executors are lazy: most groups never use them, and two idle ones would be a fifth of a group's objects.

    @cached_property
    def _executor(self) -> ThreadPoolExecutor:
        return ThreadPoolExecutor(max_workers=self._threads, thread_name_prefix="snapshots")

    @cached_property
    def _long(self) -> ThreadPoolExecutor:
        return ThreadPoolExecutor(max_workers=self._threads, thread_name_prefix="making snapshots")

    async def run(self, work: Callable[[], T], *, is_long: bool = False) -> T:
        """Run `work` in a thread, and return its result or raise its exception.

        `is_long` selects a separate pool for work that may take hours. If the caller is cancelled, work that has not
        begun is dropped. Raises RuntimeError if the workers are closed before the work begins.
        """
        is_wanted = True
        job = self.start(lambda: work() if is_wanted else None, is_long=is_long)
        try:
            await asyncio.wait([job])  # never cancels the job: `join` must know when its thread finishes
        finally:
            is_wanted = False
        if job.cancelled():
            raise RuntimeError("the host is closed, and its threads take no more work")
        return cast(T, job.result())

    def start(self, work: Callable[[], T], *, is_long: bool = False) -> asyncio.Future[T]:
        """Start `work` in a thread, and return a future for its result.

        If the system refuses a thread, `work` never runs, and the future has an OSError, as after any other shortage.
        """
        executor = self._long if is_long else self._executor
        job = in_thread(executor, work) if self._is_closed else _start_or_drop(executor, work)
        self._jobs[job] = None
        job.add_done_callback(self._forget)
        return job

    def _forget(self, job: asyncio.Future[Any]) -> None:
        del self._jobs[job]
        if not job.cancelled():
            job.exception()  # mark the exception as retrieved; its waiter may have been cancelled

    async def open(self, work: Callable[[], C]) -> C:
        """Like `run`, for a result that must be closed; it is closed here if the caller is cancelled."""
        return await or_close(asyncio.ensure_future(self.run(work)))

    def close(self) -> None:
        """Refuse new work and cancel queued work. Running jobs continue."""
        self._is_closed = True
        for executor in (self._executor, self._long):
            executor.shutdown(wait=False, cancel_futures=True)

    async def join(self) -> None:
        """Close the pools, and wait for the running jobs to finish."""
        self.close()
        if self._jobs:
            await asyncio.wait(self._jobs)


def in_thread(executor: Executor | None, work: Callable[[], T]) -> asyncio.Future[T]:
    """Like the loop's `run_in_executor`, but run `work` inline during interpreter shutdown.

    Executors refuse work once the main thread has ended, but `atexit` or another thread may still use or close a node.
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


async def to_thread(function: Callable[..., T], /, *arguments: Any, **keywords: Any) -> T:
    """Like `asyncio.to_thread`, but if the system refuses a thread, raise OSError and never call `function`."""
    return await _start_or_drop(None, partial(copy_context().run, function, *arguments, **keywords))


def _start_or_drop(executor: Executor | None, work: Callable[[], T]) -> asyncio.Future[T]:
    """Like `in_thread`, but if the system refuses a thread, `work` never runs, and the future has an OSError."""
    submitting, wanted = threading.RLock(), [work]

    def unless_refused() -> Any:
        with submitting:  # A pool queues a job before it starts a thread, and keeps the job if that fails.
            if not wanted:
                return None
        return wanted[0]()

    with submitting:
        try:
            return in_thread(executor, unless_refused)
        except RuntimeError as error:
            wanted.clear()
            refused: asyncio.Future[T] = asyncio.get_running_loop().create_future()
            kind = _DefaultExecutorError if executor is None else OSError
            refused.set_exception(kind(errno.EAGAIN, f"{error}; {THREAD_ADVICE}"))
            return refused


def _run(work: Callable[[], T]) -> T:
    try:
        return work()
    except (StopIteration, asyncio.CancelledError, CancelledError) as error:  # a future cannot carry these
        raise RuntimeError(f"{type(error).__name__} was raised") from error


def as_error(raised: BaseException) -> Exception:
    """Wrap a BaseException from application code as an Exception, so that a CancelledError is not mistaken for ours."""
    if isinstance(raised, Exception):
        return raised
    error = RuntimeError(f"{type(raised).__name__} was raised")
    error.__cause__ = raised
    return error


def _is_exiting() -> bool:
    """Return True if the interpreter is shutting down, so that even a new executor refuses work."""
    with ThreadPoolExecutor(1) as executor:
        try:
            executor.submit(int)
        except RuntimeError as error:
            return "shutdown" in str(error)
    return False


async def outlive(work: Awaitable[T]) -> T:
    """Await `work`, and let it continue if the caller is cancelled.

    This replaces `asyncio.shield`, because from Python 3.14 on `shield` reports a later error to the loop's exception
    handler as unexpected.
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
        del work, working  # Break the reference cycle through an error's traceback.


async def or_close(opening: asyncio.Future[C]) -> C:
    """Await a resource that is being opened. If the caller is cancelled, close the resource once it is open."""
    try:
        return await outlive(opening)
    except asyncio.CancelledError:
        opening.add_done_callback(_close)
        raise


def _close(opening: asyncio.Future[C]) -> None:
    if not opening.cancelled() and opening.exception() is None:
        opening.result().close()
