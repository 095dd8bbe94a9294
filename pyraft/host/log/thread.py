"""LogThread: the thread of a log, as an executor for `run_in_executor`.

Each write of each node goes to it and back. The futures of a ThreadPoolExecutor have locks, and are copied into those
of the loop: that would be a sixth of all Python code that a single write runs.
"""

from __future__ import annotations

import asyncio
import threading
import weakref
from collections.abc import Callable
from concurrent.futures import Executor
from queue import SimpleQueue
from typing import Any

Job = tuple[Callable[[], object], asyncio.Future[Any]]


class LogThread(Executor):
    """One thread, started for the first job. It does all jobs, in order; the interpreter's exit waits for them."""

    _thread_name_prefix = "log"

    def __init__(self) -> None:
        self._shutdown = False  # the simulator reads this and the prefix, as it does of a ThreadPoolExecutor
        self._jobs: SimpleQueue[Job | None] = SimpleQueue()
        self._thread: threading.Thread | None = None
        self._end: weakref.finalize[Any, Any] | None = None
        """Ends the thread: at `shutdown`, when this object is collected, or at the interpreter's exit."""

    def submit(self, work: Callable[[], object], /) -> asyncio.Future[Any]:  # type: ignore[override]
        """Return a future of the running loop, which `run_in_executor` passes on as it is. Raises RuntimeError after
        `shutdown`, and if no thread can be started.
        """
        if self._shutdown:
            raise RuntimeError("the thread of the log has ended")
        thread = self._thread or self._start()
        done = asyncio.get_running_loop().create_future()
        self._jobs.put((work, done))
        if self._end is not None and not self._end.alive:  # a later function of `atexit` still uses the host
            thread.join()
            self._jobs.put(None)
            _work(self._jobs)
        return done

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Take no more jobs. The thread ends after those that it has."""
        self._shutdown = True
        if self._thread is not None and self._end is not None:
            self._end()
            if wait:
                self._thread.join()

    def _start(self) -> threading.Thread:
        thread = threading.Thread(target=_work, args=(self._jobs,), name=self._thread_name_prefix, daemon=True)
        thread.start()
        self._thread, self._end = thread, weakref.finalize(self, _end, self._jobs, thread)
        return thread


def _end(jobs: SimpleQueue[Job | None], thread: threading.Thread) -> None:
    jobs.put(None)
    if not threading.main_thread().is_alive() and thread is not threading.current_thread():
        thread.join()


def _work(jobs: SimpleQueue[Job | None]) -> None:
    while (job := jobs.get()) is not None:
        _run(*job)
        del job  # it must not keep the log alive while the thread waits


def _run(work: Callable[[], object], done: asyncio.Future[Any]) -> None:
    result, error = None, None
    try:
        result = work()
    except BaseException as raised:
        error = raised
    try:
        done.get_loop().call_soon_threadsafe(_deliver, done, result, error)
    except RuntimeError:  # the loop is closed
        return


def _deliver(done: asyncio.Future[Any], result: object, error: BaseException | None) -> None:
    if done.cancelled():
        return
    if error is None:
        done.set_result(result)
    else:
        done.set_exception(error)
