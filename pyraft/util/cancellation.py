"""Cancel a background task exactly once, so that it ends and its cleanup is not interrupted."""

import asyncio

__all__ = ["Cancellation"]


class Cancellation:
    """Remembers whether a task was told to end: by `request`, or with all other tasks, as `asyncio.run` does.

    The task's own `cancelling()` cannot tell. It also counts a timeout that is expiring, a lost lock, and before Python
    3.13 a TaskGroup that has failed, and the task survives all of those. So a second task, which only waits for the
    first, is cancelled with it.
    """

    def __init__(self, task: asyncio.Task[None]) -> None:
        self._task = task
        self._witness = task.get_loop().create_task(asyncio.wait([task]))

    @property
    def is_requested(self) -> bool:
        """True if the task was told to end, and has not undone that with `uncancel`."""
        return self._witness.cancelling() > 0 and self._task.cancelling() > 0

    def request(self) -> None:
        """Cancel the task, unless it was told to end before."""
        if not self.is_requested:
            self._witness.cancel()
            self._task.cancel()
