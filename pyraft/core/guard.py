"""Guard allows only one call into a node at a time, and none after the node has failed.

Hot-path methods test and set `is_closed` directly, and the others use `check` and `with guard:`. Since every call
passes through the guard, it also detects the first call to an idle node, which a loop does not poll until that happens.
"""

from __future__ import annotations

from contextlib import suppress
from types import TracebackType
from typing import final

from pyraft.core.errors import MisuseError, NodeFailedError
from pyraft.core.rules.raft import Raft


class Waker:
    """A receiver of the notification that an idle node may have work again."""

    def wake(self) -> None:
        """Handle the start of a call to the idle node, or the completion of something that the node was waiting for."""
        raise NotImplementedError


@final
class Guard:
    """Tracks whether a node is inside a call, idle or failed, in order to reject reentrant and late calls."""

    def __init__(self, raft: Raft) -> None:
        self.raft = raft
        self.is_closed = False
        """True while a call is in progress, after a failure, or while the node is idle. A new call must then use
        `open`.
        """
        self.waker: Waker | None = None
        """The Waker to notify on the next call. None unless the node is idle."""
        self.failure: BaseException | None = None
        """The error that stopped the node permanently, or None."""

    def __enter__(self) -> None:
        if self.is_closed:
            self.open()
        self.is_closed = True

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if error is None:
            self.is_closed = False
        else:
            self.fail(error)

    def check(self) -> None:
        """Admit a call, and wake the node if it is idle. Raises NodeFailedError, or MisuseError inside another call."""
        if self.is_closed:
            self.open()

    def rest(self, waker: Waker) -> None:
        """Mark the node as idle, and notify `waker` on the next call."""
        self.waker = waker
        self.is_closed = True

    def open(self) -> None:
        """Handle a call that finds the guard closed. If the node is idle, wake it and let the call proceed.

        Otherwise raise NodeFailedError after a failure, or MisuseError if another call is in progress.
        """
        waker = self.waker
        if waker is not None:
            self.waker = None
            self.is_closed = False
            waker.wake()
            return
        if self.failure is not None:
            raise NodeFailedError(self.failure)
        raise MisuseError("another call is under way: one thread, and no calls from within a callback")

    def fail(self, error: BaseException) -> None:
        """Stop the node permanently, and discard its pending messages and read results, which may be untrue."""
        self.failure = error
        self.is_closed = True
        self.waker = None
        r = self.raft
        r.msgs = []
        r.msgs_after_append = []
        r.read_states = []
        # The logger may fail too, or be the cause. Keep the original error.
        with suppress(Exception):
            r.logger.error("%x: stopped for good: %s", r.id, error)
