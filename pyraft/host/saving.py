"""Saving: when a durable state machine commits its state.

    applied ─> applying pauses ─> commit, in a thread ─> capture, if there shall be a snapshot ─> applying goes on

A commit writes to the disk, and may take a second if that is busy. Meanwhile the event loop goes on: the node of the
group takes messages and ticks, and writes its log.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, TypeVar

from pyraft.host.replica.scope import Scope
from pyraft.host.snapshots.capture import Captured
from pyraft.host.state import ReplicaState
from pyraft.host.workers import Workers, or_close, outlive

T = TypeVar("T")

_TICKS: Final = 10
_ENTRIES: Final = 1000
"""A commit is due after so many ticks, or entries; after a crash the rest is applied again."""
_STEPS: Final = 2
"""Steps of the event loop for readers that were answered just before: a database may let them wait for the commit."""


class Saving:
    """Commits the state of one group. For a state machine that is not durable, it does nothing."""

    def __init__(
        self, state: ReplicaState, scope: Scope, pause: Callable[[], None], resume: Callable[[], None]
    ) -> None:
        """Call `pause`, and nothing is applied or read until `resume`."""
        self.is_replaced = False
        """A snapshot of the leader is about to take the place of the state: do not touch it."""
        self.state = state
        self._scope = scope
        self._pause = pause
        self._resume = resume
        self._ticks = 0
        self._one = asyncio.Lock()
        self._worker = Workers(threads=1)  # of its own: everybody waits for it, and snapshots take long

    @property
    def is_saving(self) -> bool:
        """A commit is under way."""
        return self._one.locked()

    @property
    def is_settled(self) -> bool:
        """All that is applied is committed, or the state machine is not durable."""
        return self.state.durable is None or (not self.is_saving and self.state.saved_index == self.state.index)

    def is_due(self, ticks: int) -> bool:
        """Tell whether to call `save`, since so many ticks have passed."""
        if self.state.durable is None or self.is_saving:
            return False
        self._ticks += ticks
        entries = self.state.index - self.state.saved_index
        if entries == 0 or (self._ticks < _TICKS and entries < _ENTRIES):
            return False
        self._ticks = 0
        return True

    async def save(self) -> None:
        """Commit what is applied, unless the state is being replaced. Raises RuntimeError if the disk does not take it:
        the state on the disk is unknown then.
        """
        # A task of its own: the thread goes on although the caller may be cancelled.
        await outlive(self._scope.start(self._save()))

    async def flush(self) -> None:
        """As `save`, after the group's tasks and jobs have ended."""
        await self._save()

    async def capture(self, term: Callable[[], int]) -> Captured:
        """Commit what is applied, and keep that state for another thread to write. `term` returns the term of the last
        entry that is applied, and may raise OSError.
        """
        return await or_close(self._scope.start(self._capture(term)))

    async def _save(self) -> None:
        async with self._one:
            if self.state.durable is not None and not self.is_replaced and self.state.saved_index < self.state.index:
                await self._use(lambda: None)

    async def _capture(self, term: Callable[[], int]) -> Captured:
        async with self._one:
            known = term()
            if self.state.durable is None:
                return self.state.capture(known)
            return await self._use(lambda: self.state.capture(known), Captured.close)

    async def _use(self, work: Callable[[], T], discard: Callable[[T], None] = lambda _: None) -> T:
        """Commit, and do `work` in the same thread, before anything else is applied."""
        self._pause()
        for _ in range(_STEPS):
            await asyncio.sleep(0)
        await self._scope.run(
            "saving its state", self._commit, workers=self._worker
        )  # if it fails, applying stays paused
        try:
            return await self._scope.run("capturing its state", work, workers=self._worker, discard=discard)
        finally:
            self._resume()

    def _commit(self) -> None:
        try:
            self.state.save()
        except OSError as error:
            raise RuntimeError(f"the state machine's state could not be saved: {error}") from error

    def close(self) -> None:
        """End the thread."""
        self._worker.close()
