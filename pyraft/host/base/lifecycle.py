"""Lifecycle: the phases of a group or a host, whether it serves, and the one way in which either shuts down.

    LOADING ─> REPLAYING ─> SERVING ─> CLOSING ─> CLOSED
       └───────────┴───────────┴─> FAILED ─┘

A group that runs still refuses calls once this node was removed from it, or while it is suspended.

`close` may come in any phase. A host has nothing to replay. Shutting down has three steps:

    stop       at once: refuse calls, fail those that wait, cancel the tasks. `fail` goes only so far.
    join       wait for the tasks, and for the jobs that run in threads
    release    flush unless there was a failure, and free the resources

The last two run in a task of their own. A caller that is cancelled, or runs out of time, only stops waiting for it.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable
from enum import Enum, auto
from typing import Final

from pyraft.host.base.flag import Flag
from pyraft.host.base.scope import Scope
from pyraft.host.errors import NotServedError

logger = logging.getLogger("pyraft.host.replica.lifecycle")

REMOVED: Final = "this node has been removed from the group"


class Phase(Enum):
    """Where a group or a host is in its life."""

    LOADING = auto()
    """The log and the state are read."""
    REPLAYING = auto()
    """The group takes part in Raft, and applies what was committed when it last stopped."""
    SERVING = auto()
    FAILED = auto()
    """Stopped by an error, and waiting to be closed."""
    CLOSING = auto()
    CLOSED = auto()


def _call_all(callbacks: list[Callable[[], None]]) -> None:
    """Take the callbacks out of the list, the last one first, and call each, also if another one raises."""
    while callbacks:
        try:
            callbacks.pop()()
        except BaseException:
            _call_all(callbacks)
            raise


class Lifecycle:
    """The phase of one group or host. Others read its attributes; only its methods change them."""

    def __init__(self, name: str, scope: Scope) -> None:
        """`name` stands for the owner in messages, as in "group a". `scope` has its tasks and jobs."""
        self.name = name
        self.scope = scope
        self.phase = Phase.LOADING
        self.reason = ""
        """Why it has stopped; empty until then."""
        self.cause: BaseException | None = None
        """The error with which it has failed."""
        self.is_removed = False
        self.suspended = ""
        """The reason why this node neither votes nor serves (`pyraft.host.runtime.doubts`); empty if it does."""
        self.refusal = ""
        """Why it serves no call: it has stopped, was removed, or is suspended. Empty if it serves."""
        self.settled = Flag()
        """Set once it serves, or has stopped."""
        self.callers = 0
        """The number of calls that wait in `until`."""
        self._on_failure: list[Callable[[BaseException], None]] = []
        self._on_refusal: list[Callable[[], None]] = []
        self._on_stop: list[Callable[[], None]] = [scope.cancel]
        self._releases: list[Callable[[], Awaitable[None]]] = []
        self._on_closed: list[Callable[[], None]] = []
        self._shutdown: asyncio.Task[None] | None = None
        self._waiters = 0

    # -- what the owner and its parts register

    def on_failure(self, callback: Callable[[BaseException], None]) -> None:
        """Call `callback` with the first error, before the callbacks of `on_stop`."""
        self._on_failure.append(callback)

    def on_refusal(self, callback: Callable[[], None]) -> None:
        """Call `callback` when it is removed or suspended."""
        self._on_refusal.append(callback)

    def on_stop(self, callback: Callable[[], None]) -> None:
        """Call `callback` once, when it fails or begins to close. The last one registered is called first."""
        self._on_stop.append(callback)

    def on_release(self, step: Callable[[], Awaitable[None]]) -> None:
        """Await `step` after the join and after the steps registered before, unless one of these raises."""
        self._releases.append(step)

    def on_closed(self, callback: Callable[[], None]) -> None:
        """Call `callback` when it is closed, with or without an error. The last one registered is called first."""
        self._on_closed.append(callback)

    # -- waiting

    def check_open(self, *, may_still_happen: bool = False) -> None:
        """Raise NotServedError if it has stopped."""
        if self.reason:
            raise NotServedError(self.reason, may_still_happen=may_still_happen) from self.cause

    async def until(
        self,
        condition: Callable[[], bool],
        changed: Flag,
        seconds: float | None,
        reason: str | Callable[[], str],
        *,
        may_still_happen: bool = True,
    ) -> None:
        """Return once `condition` holds; look whenever `changed` is set. Raises NotServedError if it has stopped, and
        with `reason`, or what it returns then, after `seconds`.
        """
        self.callers += 1
        try:
            async with asyncio.timeout(seconds):
                while not condition():
                    self.check_open(may_still_happen=may_still_happen)
                    changed.clear()
                    await changed.wait()
        except TimeoutError:
            reason = reason if isinstance(reason, str) else reason()
            raise NotServedError(reason, may_still_happen=may_still_happen) from None
        finally:
            self.callers -= 1

    # -- transitions

    def note_removal(self) -> None:
        """Serve no more, for good: this node is no member."""
        self.is_removed = True
        self._refuse(is_new=True)

    def suspend(self, reason: str) -> None:
        """Send nothing and serve nobody, for `reason`; go on if it is empty."""
        self.suspended = reason
        self._refuse(is_new=bool(reason))

    def _refuse(self, *, is_new: bool) -> None:
        self.refusal = self.reason or (REMOVED if self.is_removed else self.suspended)
        for callback in self._on_refusal if is_new and not self.reason else ():
            callback()

    def advance(self, phase: Phase) -> None:
        """Go on to REPLAYING or SERVING, unless it has stopped."""
        if not self.reason:
            self.phase = phase
            if phase is Phase.SERVING:
                self.settled.set()

    def fail(self, reason: str, cause: BaseException) -> None:
        """Stop because of an error. If it is closing already, nothing more is flushed."""
        if self.cause is not None or self.phase is Phase.CLOSED:
            return
        self.cause = cause
        if not self.reason:
            self.phase, self.reason = Phase.FAILED, reason
        try:
            for callback in self._on_failure:
                callback(cause)
        finally:
            self._stop()

    def close(self, reason: str) -> None:
        """Stop, and begin to shut down, unless that has begun. `wait_closed` waits for the end."""
        if self.phase is Phase.CLOSED or (self._shutdown is not None and not self._shutdown.done()):
            return
        self.phase, self.reason = Phase.CLOSING, self.reason or reason
        self._shutdown = asyncio.get_running_loop().create_task(self._shut_down(), name=f"closing {self.name}")
        self._shutdown.add_done_callback(self._report_unseen_error)
        self._stop()

    async def wait_closed(self, seconds: float = math.inf) -> bool:
        """Wait for the shutdown that `close` has begun; return False if it has not ended after `seconds`. Raises what a
        release step raises meanwhile.
        """
        shutdown = self._shutdown
        assert shutdown is not None
        if self.phase is Phase.CLOSED:
            return True
        self._waiters += 1
        try:
            await asyncio.wait([shutdown], timeout=None if seconds == math.inf else seconds)
        finally:
            self._waiters -= 1
        if shutdown.done():
            shutdown.result()
        return shutdown.done()

    def _stop(self) -> None:
        self.refusal = self.reason
        self.settled.set()
        _call_all(self._on_stop)

    async def _shut_down(self) -> None:
        """Join and release. If the event loop cancels all its tasks, the next `close` begins again."""
        try:
            await self.scope.join()
            for step in self._releases:
                await step()
        except Exception:
            self._end()
            raise
        self._end()

    def _end(self) -> None:
        self.phase = Phase.CLOSED
        self._on_failure.clear()
        self._on_refusal.clear()
        self._releases.clear()
        _call_all(self._on_closed)

    def _report_unseen_error(self, shutdown: asyncio.Task[None]) -> None:
        if not shutdown.cancelled() and (error := shutdown.exception()) is not None and not self._waiters:
            logger.error("closing %s has ended with an error: %s: %s", self.name, type(error).__name__, error)
