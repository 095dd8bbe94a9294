"""Before Python 3.13, a TaskGroup that fails can leave a cancel request in its parent's `Task.cancelling()`.

Nobody wants that task to end, but it looks so: to our loops, and before Python 3.11.3 to each `asyncio.timeout`.
"""

import asyncio
import sys
from types import TracebackType
from typing import Final

__all__ = ["clear_leftover_cancels", "comes_from_cancellation", "time_limit"]


def clear_leftover_cancels(task: asyncio.Task[None]) -> None:
    """Withdraw all cancel requests of a task that is about to start again, on a Python that miscounts them."""
    if sys.version_info < (3, 13):
        for _ in range(task.cancelling()):
            task.uncancel()


def comes_from_cancellation(error: BaseException) -> bool:
    """Return True if `error` is a CancelledError, or was raised while one was handled.

    The search ends at an exception group, because the cancellation behind that is usually its TaskGroup's own.
    """
    link: BaseException | None = error
    visited: set[int] = set()  # An exit stack can close the chain to a cycle.
    while link is not None and id(link) not in visited and not isinstance(link, BaseExceptionGroup):
        if isinstance(link, asyncio.CancelledError):
            return True
        visited.add(id(link))
        link = link.__context__
    return False


def _count_cancel_requests() -> int:
    task = asyncio.current_task()
    assert task is not None
    return task.cancelling()


class _BackportedTimeout:
    """The `asyncio.timeout` of Python 3.11.3, which ignores the cancel requests from before its block.

    It is a class because `loop.shutdown_asyncgens` would close an async generator under a task that still waits.
    """

    def __init__(self, delay: float | None) -> None:
        self._timeout = asyncio.timeout(delay)

    async def __aenter__(self) -> asyncio.Timeout:
        self._leftovers = _count_cancel_requests()
        # An undelivered request is no leftover. Ask after counting, because Ctrl-C can cancel between any two calls.
        self._leftovers -= getattr(asyncio.current_task(), "_must_cancel", False)
        return await self._timeout.__aenter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            await self._timeout.__aexit__(kind, error, traceback)  # This withdraws the timeout's own request.
            was_interrupted = kind is asyncio.CancelledError and self._timeout.expired()
            if was_interrupted and _count_cancel_requests() <= self._leftovers:
                raise TimeoutError from error
        finally:
            del self._timeout  # It keeps the task, whose error keeps this frame: a reference cycle.


time_limit: Final = asyncio.timeout if sys.version_info >= (3, 11, 3) else _BackportedTimeout
"""An `asyncio.timeout` that raises TimeoutError despite earlier cancel requests. Use it in the application's tasks."""
