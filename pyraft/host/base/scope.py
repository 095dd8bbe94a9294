"""Scope: tracks the tasks and thread jobs of one owner, so that the owner can cancel them and wait for them.

A task can be cancelled, but a job that runs in a thread cannot. So a job stays in the scope until its thread finishes,
even if its caller was cancelled. A job that has not started when its caller is cancelled is dropped.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, TypeVar

from pyraft.util.workers import C, Workers, outlive

T = TypeVar("T")


class Scope:
    """The background work of a group or a host. All methods are called on the event loop."""

    def __init__(self, workers: Workers, fail: Callable[[BaseException], None]) -> None:
        """Run jobs in `workers`. `fail` is called with the exception of a task from `spawn`."""
        self.workers = workers
        """The thread pool. Use it directly for work that may continue after the owner has closed."""
        self.fail = fail
        self._is_cancelled = False
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._jobs: dict[asyncio.Future[Any], tuple[str, threading.Lock]] = {}
        """For each job, its purpose and a lock that decides the race between its thread starting and `_drop`."""

    @property
    def jobs(self) -> list[str]:
        """The descriptions (`purpose`) of the unfinished jobs."""
        return [purpose for purpose, _ in self._jobs.values()]

    def start(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run `work` as a task. The caller must retrieve its result or exception."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks[task] = None
        task.add_done_callback(self._forget_task)
        if self._is_cancelled:
            task.cancel()
        return task

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run `work` as a task that nobody awaits. An exception in it is fatal."""
        task = self.start(work)
        task.add_done_callback(self._check_task)
        return task

    async def run(
        self,
        purpose: str,
        work: Callable[[], T],
        *,
        is_long: bool = False,
        workers: Workers | None = None,
        ended: Callable[[], None] = lambda: None,
        discard: Callable[[T], None] = lambda _: None,
    ) -> T:
        """Run `work` in a thread, and return its result or raise its exception. `purpose` describes it in messages.

        `is_long` selects the threads for long jobs (`Workers.run`), and `workers` overrides the scope's thread pool.
        `ended` is called once `work` has finished or was dropped. `discard` gets the result if the caller was
        cancelled.
        """
        claim = threading.Lock()

        def work_unless_dropped() -> Any:
            return work() if claim.acquire(blocking=False) else None

        job: asyncio.Future[T] = (workers or self.workers).start(work_unless_dropped, is_long=is_long)
        self._jobs[job] = (purpose, claim)
        job.add_done_callback(partial(self._forget_job, ended))
        try:
            await asyncio.wait([job])
        except asyncio.CancelledError:
            if job.done():
                _discard_result(discard, job)
            elif not self._drop(job):
                job.add_done_callback(partial(_discard_result, discard))
            raise
        return job.result()

    async def open(
        self,
        purpose: str,
        work: Callable[[], C],
        *,
        is_long: bool = False,
        workers: Workers | None = None,
        ended: Callable[[], None] = lambda: None,
    ) -> C:
        """Like `run`, for a result that must be closed. If the caller is cancelled, this method closes the result."""
        return await self.run(
            purpose, work, is_long=is_long, workers=workers, ended=ended, discard=lambda result: result.close()
        )

    async def run_to_end(self, purpose: str, work: Coroutine[Any, Any, T]) -> T:
        """Run `work` as a job on the event loop. Like a thread job, it continues if the caller is cancelled."""
        job = asyncio.get_running_loop().create_task(work)
        self._jobs[job] = (purpose, threading.Lock())
        job.add_done_callback(self._jobs.pop)
        return await outlive(job)

    def cancel(self) -> None:
        """Cancel all current and future tasks, and thereby their jobs that have not started."""
        self._is_cancelled = True
        for task in list(self._tasks):
            task.cancel()

    async def join(self) -> None:
        """Return once no task and no job is left."""
        while pending := [*self._tasks, *self._jobs]:
            await asyncio.wait(pending)

    def _drop(self, job: asyncio.Future[Any]) -> bool:
        """Cancel a job unless it has started; return True if it will never run."""
        return self._jobs[job][1].acquire(blocking=False) and job.cancel()

    def _forget_task(self, task: asyncio.Task[Any]) -> None:
        del self._tasks[task]
        if not task.cancelled():
            task.exception()  # mark the exception as retrieved; its waiter may have been cancelled

    def _check_task(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            self.fail(error)

    def _forget_job(self, ended: Callable[[], None], job: asyncio.Future[Any]) -> None:
        del self._jobs[job]
        ended()


def _discard_result(discard: Callable[[T], None], job: asyncio.Future[T]) -> None:
    if not job.cancelled() and job.exception() is None:
        discard(job.result())
