"""Guard: one call of a node at a time, and none after a failure.

The calls that are made all the time test and set `is_closed` themselves; the others are written `with guard:`. Since
every call passes here, it is also the place that notices the first call of a node at rest: one that a loop need not
look at until somebody calls it.
"""

from __future__ import annotations

from contextlib import suppress
from types import TracebackType
from typing import final

from pyraft.core.errors import MisuseError, NodeFailedError
from pyraft.core.rules.raft import Raft


class Waker:
    """Something to be informed when a node that rests is called."""

    def wake(self) -> None:
        """Take note that a call begins, or that something has ended that the node waited for."""
        raise NotImplementedError


@final
class Guard:
    """The state of a node's calls."""

    def __init__(self, raft: Raft) -> None:
        self.raft = raft
        self.is_closed = False
        """A call is under way, or one has failed, or the node rests."""
        self.waker: Waker | None = None
        """To be informed of the next call; None unless the node rests."""
        self.failure: BaseException | None = None
        """The error that stopped the node for good."""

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

    def rest(self, waker: Waker) -> None:
        """Rest until the next call; inform `waker` when it comes."""
        self.waker = waker
        self.is_closed = True

    def open(self) -> None:
        """Let a call begin though the guard is closed: end the rest of the node, or raise the reason why no call is
        taken, NodeFailedError or MisuseError.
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
        """Stop the node for good: promise nothing that may not be so."""
        self.failure = error
        self.is_closed = True
        self.waker = None
        r = self.raft
        r.msgs = []
        r.msgs_after_append = []
        r.read_states = []
        # Where the logger is what failed, or fails as well, the first error counts.
        with suppress(Exception):
            r.logger.error("%x: stopped for good: %s", r.id, error)
