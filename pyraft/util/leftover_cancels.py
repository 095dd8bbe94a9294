"""Before Python 3.13, a TaskGroup that fails can leave a cancel request in its parent's `Task.cancelling()`.

Nobody wants that task to end, but it looks so: to our loops, and before Python 3.11.3 to each `asyncio.timeout`.
"""

import asyncio
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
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


@asynccontextmanager
async def _timeout_of_3_11_3(delay: float | None) -> AsyncIterator[asyncio.Timeout]:
    task = asyncio.current_task()
    assert task is not None
    leftovers, timeout = task.cancelling(), asyncio.timeout(delay)
    try:
        async with timeout:
            yield timeout
    except asyncio.CancelledError as cancellation:
        if task.cancelling() > leftovers or not timeout.expired():
            raise
        raise TimeoutError from cancellation
    finally:
        del task, timeout  # The task keeps its error, and that keeps this frame: a reference cycle.


time_limit: Final = asyncio.timeout if sys.version_info >= (3, 11, 3) else _timeout_of_3_11_3
"""An `asyncio.timeout` that raises TimeoutError despite earlier cancel requests. Use it in the application's tasks."""
