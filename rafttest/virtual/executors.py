"""The jobs and the virtual threads of an executor. The loop decides when each job runs."""

from __future__ import annotations

import asyncio
import signal
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, ProcessPoolExecutor
from contextlib import contextmanager
from contextvars import copy_context
from functools import partial
from typing import Any


class Job:
    """An executor job. Its work happens at one instant, but it occupies a virtual thread before and after that."""

    def __init__(self, work: partial[Any], done: asyncio.Future[Any]) -> None:
        self.work = work
        self.done = done
        self.context = copy_context()
        self.has_begun = self.has_worked = self.has_ended = False
        self.result: object = None
        self.failure: Exception | None = None

    def deliver(self) -> None:
        """Pass the outcome to the job's future, unless that was cancelled."""
        if self.done.cancelled():
            return
        if self.failure is not None:
            self.done.set_exception(self.failure)
        else:
            self.done.set_result(self.result)


class Pool:
    """The `size` threads of one executor in one process. They share one call of the executor's initializer."""

    def __init__(self, executor: Executor | None, size: int) -> None:
        self.size = size
        self.waiting: deque[Job] = deque()
        self.running: list[Job] = []
        self.is_shut_down = False
        self._initializer: Callable[[], object] | None = initializer_of(executor)
        self._has_processes = isinstance(executor, ProcessPoolExecutor)

    def work_on(self, job: Job) -> None:
        """Do the work of `job`, and keep its outcome in it."""
        if self._has_processes:
            with _restoring_signal_handlers():
                self._work_on(job)
        else:
            self._work_on(job)

    def _work_on(self, job: Job) -> None:
        job.has_worked = True
        try:
            if self._initializer is not None:
                self._initializer()
                self._initializer = None
            job.result = job.work()
        except Exception as error:
            job.failure = error


@contextmanager
def _restoring_signal_handlers() -> Iterator[None]:
    """Undo changes to signal handlers. Code for a worker process runs in its parent here, which must not keep them."""
    handlers = {number: signal.getsignal(number) for number in signal.valid_signals()}
    try:
        yield
    finally:
        for number, handler in handlers.items():
            # None stands for a handler that was not set from Python, which cannot be set again.
            if handler is not None and signal.getsignal(number) is not handler:
                signal.signal(number, handler)


def initializer_of(executor: Any) -> Callable[[], object]:
    """Return what a new worker of `executor` calls first."""
    if hasattr(executor, "_create_worker_context"):  # Python 3.14 and later
        worker = executor._create_worker_context()
        function, arguments = getattr(worker, "initializer", None), getattr(worker, "initargs", ())
    else:
        function, arguments = getattr(executor, "_initializer", None), getattr(executor, "_initargs", ())
    return (lambda: None) if function is None else partial(function, *arguments)
