"""WhileLeading: a task that runs while this node leads its group."""

from __future__ import annotations

import asyncio
import logging
from abc import ABC, abstractmethod

from pyraft.host import Listener
from pyraft.util.cancellation import Cancellation

logger = logging.getLogger(__name__)


class WhileLeading(Listener, ABC):
    """A listener that runs `lead` for each term that this node leads. The task is cancelled when the node stops
    leading, fails, or closes the group.
    """

    def __init__(self) -> None:
        self._tasks: dict[asyncio.Task[None], tuple[int, Cancellation]] = {}
        """The unfinished `lead` tasks, each with its term."""

    @abstractmethod
    async def lead(self, term: int) -> None:
        """Do the leader's work. Propose with `term=term`, so that nothing takes effect in another term."""

    def leader_started(self, term: int) -> None:
        """Start `lead(term)` in a background task. The host calls this method when the node becomes the leader."""
        task = asyncio.create_task(self.lead(term), name=f"{type(self).__name__}.lead")
        self._tasks[task] = term, Cancellation(task)
        task.add_done_callback(self._note_end)

    def leader_stopped(self, term: int) -> None:
        """Cancel the task that runs `lead`. The host calls this method when the node stops being the leader."""
        self.cancel()

    def cancel(self) -> list[asyncio.Task[None]]:
        """Cancel any task that is running `lead`, and return the tasks that have not finished yet."""
        for _, cancellation in self._tasks.values():
            cancellation.request()
        return list(self._tasks)

    def _note_end(self, task: asyncio.Task[None]) -> None:
        term, _ = self._tasks.pop(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            logger.error("%s has failed in term %d", type(self).__name__, term, exc_info=error)
