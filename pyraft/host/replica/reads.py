"""Reads: waiting until this node's state is at least as new as anything acknowledged before the question.

    readers ─> round ─> read_index ─> (the index is applied) ─> readers

One question answers all readers who came before it was asked; who comes later waits for the next. A question can be
lost without a word, so one that is not answered is asked again, each time under a new context: an old answer must not
pass for a new one.

Source: thesis §6.4.
"""

from __future__ import annotations

import asyncio
import struct
from collections import deque

from pyraft import NodeLike, ReadDroppedError
from pyraft.host.errors import NotServedError

_CONTEXT = struct.Struct(">QQQ")

Waiters = list[asyncio.Future[None]]


class Reads:
    """The readers of one group on this node."""

    def __init__(self, node: int, nonce: int, max_count: int, patience: int) -> None:
        """Let readers wait for `patience` ticks."""
        self.why_waiting = "no quorum answers"
        """The reason why the last question could not be asked, for people."""
        self.fresh_at = float("-inf")
        """The loop's time at which this node's state was last known to be as new as any."""
        self._node = node
        self._nonce = nonce
        self._max_count = max_count
        self._patience = patience
        self._clock = 0
        self._deadlines: deque[tuple[int, asyncio.Future[None]]] = deque()
        """Readers by the tick at which they give up, in order."""
        self._count = 0
        self._waiting: Waiters = []
        self._asked: Waiters = []
        self._asked_at = 0.0
        self._context = b""
        """The context of the round under way; empty: none is."""
        self._rounds = 0
        self._age = 0

    def __len__(self) -> int:
        return self._count

    def add(self) -> asyncio.Future[None]:
        """Take a reader; done once it may read. Raises NotServedError if too many are waiting."""
        if self._count >= self._max_count:
            raise NotServedError("too many reads are waiting here", may_still_happen=False)
        self._count += 1
        reader: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        reader.add_done_callback(self._forget)
        self._waiting.append(reader)
        self._deadlines.append((self._clock + self._patience, reader))
        return reader

    def ask(self, node: NodeLike) -> None:
        """Begin a round for all who wait, unless one is under way."""
        if self._context or not self._waiting:
            return
        self._waiting = [reader for reader in self._waiting if not reader.done()]
        if not self._waiting:
            return
        self._rounds += 1
        context = _CONTEXT.pack(self._node, self._nonce, self._rounds)
        now = asyncio.get_running_loop().time()  # before: with a lease, this is when the answer is decided
        try:
            node.read_index(context)
        except ReadDroppedError as error:
            self.why_waiting = error.reason.value
            return
        self._context = context
        self._age = 0
        self._asked_at = now
        self._asked, self._waiting = self._waiting, []

    def answer(self, context: bytes) -> None:
        """Let all read who asked under `context`: the state is new enough. Answers to earlier questions are ignored."""
        if not self._context or context != self._context:
            return
        self._context = b""
        self.fresh_at = self._asked_at
        readers, self._asked = self._asked, []
        for reader in readers:
            if not reader.done():
                reader.set_result(None)

    def abort(self, context: bytes) -> None:
        """Give up the question under `context`."""
        if context == self._context:
            self.give_up_round()

    def give_up_round(self) -> None:
        """End the round without an answer; those who wait for it join the next one."""
        self._waiting = self._asked + self._waiting
        self._asked = []
        self._context = b""

    def on_ticks(self, ticks: int, limit: int) -> None:
        """Time passed: a round of `limit` ticks ago is lost, and readers who have waited too long give up."""
        self._age += ticks
        self._clock += ticks
        if self._context and self._age >= limit:
            self.why_waiting = "the leader does not answer"
            self.give_up_round()
        while self._deadlines and (self._deadlines[0][0] <= self._clock or self._deadlines[0][1].done()):
            reader = self._deadlines.popleft()[1]
            if not reader.done():
                reader.set_exception(NotServedError(self.why_waiting, may_still_happen=False))

    def fail_all(self, reason: str, cause: BaseException | None = None) -> None:
        """Give an error to everybody who waits."""
        waiting = self._waiting + self._asked
        self._waiting, self._asked, self._context = [], [], b""
        self._deadlines.clear()
        for reader in waiting:
            if not reader.done():
                error = NotServedError(reason, may_still_happen=False)
                error.__cause__ = cause
                reader.set_exception(error)

    def _forget(self, _: asyncio.Future[None]) -> None:
        self._count -= 1
