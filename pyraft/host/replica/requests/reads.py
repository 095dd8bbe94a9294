"""Reads: waiting until this node's state is at least as new as anything acknowledged before the question.

    readers ─> round ─> read_index ─> (the index is applied) ─> readers

One question answers all readers who came before it was asked, however late its answer is. Who comes later waits for the
next question, which is asked once the last one is answered, or a tick old. A question can be lost without a word, so
another follows after a back-off. Each has a context of its own: an old answer must not pass for a new one.

While a reader waits who does not trust a lease, each context ends with a mark. The leader gives its lease up before it
takes such a question, so only heartbeats that leave afterwards can confirm it.

Source: thesis §6.4.
"""

from __future__ import annotations

import asyncio
import struct
from collections import deque
from typing import Final, NamedTuple

from pyraft import NodeProxy, RawNode, ReadDroppedError
from pyraft.host.base.latencies import Latencies, now
from pyraft.host.errors import NotServedError
from pyraft.host.replica.replica import end_lease

_CONTEXT: Final = struct.Struct(">QQQ")
_QUORUM_MARK: Final = b"Q"

Waiters = list[asyncio.Future[None]]

_MOST_TIMEOUTS: Final = 16
"""The longest back-off, in election timeouts."""
_MOST_ROUNDS: int = 64
"""With so many questions unanswered, new readers wait for the back-off, too."""


def asks_quorum(context: bytes) -> bool:
    """Return True if the question under `context` must not be answered by a lease."""
    return context[_CONTEXT.size :] == _QUORUM_MARK


class _Round(NamedTuple):
    """A question, and the readers who came between the one before and this one."""

    context: bytes
    asked_at: float
    readers: Waiters


class Reads:
    """The readers of one group on this node."""

    def __init__(self, node: int, nonce: int, max_count: int, patience: int, latencies: Latencies) -> None:
        """Let readers wait for `patience` ticks, and count the time that they wait in `latencies`."""
        self.why_waiting = "no quorum answers"
        """The reason why the last question could not be asked, for people."""
        self.fresh_at = float("-inf")
        """The loop's time at which this node's state was last known to be as new as any."""
        self.is_state_torn = False
        """The state is half changed, so nobody may read it: a request has raised, or a call of `apply` is awaited."""
        self.has_served = False
        """True if `Group.read` has returned since the last call of an `async def apply` began."""
        self._loop = asyncio.get_running_loop()
        self._node = node
        self._nonce = nonce
        self._max_count = max_count
        self._patience = patience
        self._latencies = latencies
        self._clock = 0
        self._deadlines: deque[tuple[int, asyncio.Future[None]]] = deque()
        """Readers by the tick at which they give up, in order."""
        self._began: dict[asyncio.Future[None], float] = {}
        """All readers that wait, and when each came."""
        self._waiting: Waiters = []
        self._deferred: Waiters = []
        """Readers who were let in, and have found the state half changed since."""
        self._quorum_readers: dict[asyncio.Future[None], None] = {}
        self._asked: list[_Round] = []
        """The questions without an answer, the oldest first."""
        self._rounds = 0
        self._age = 0
        """Ticks since the last question."""
        self._timeouts = 1
        """The back-off."""
        self._asks_again = False

    def __len__(self) -> int:
        return len(self._began)

    @property
    def has_unasked(self) -> bool:
        """True if `ask` may have a question to put."""
        return self._asks_again or bool(self._waiting)

    def add(self, quorum: bool = False) -> asyncio.Future[None]:
        """Take a reader; done once it may read. `quorum`: no lease will do. Raises NotServedError if too many wait."""
        if len(self._began) >= self._max_count:
            raise NotServedError("too many reads are waiting here", may_still_happen=False)
        reader: asyncio.Future[None] = self._loop.create_future()
        self._began[reader] = now()
        reader.add_done_callback(self._forget)
        self._waiting.append(reader)
        if quorum:
            self._quorum_readers[reader] = None
        self._deadlines.append((self._clock + self._patience, reader))
        return reader

    def defer(self) -> asyncio.Future[None]:
        """As `add`, for a reader who needs no further question; done at `note_whole`."""
        reader = self.add()
        self._deferred.append(self._waiting.pop())
        return reader

    def note_torn(self) -> None:
        """Take note that the state may have only a part of a request's changes."""
        self.is_state_torn = True

    def note_whole(self) -> None:
        """Take note that the state is whole again, and let those read who were deferred."""
        self.is_state_torn = False
        deferred, self._deferred = self._deferred, []
        for reader in deferred:
            if not reader.done():
                reader.set_result(None)

    def ask(self, node: RawNode | NodeProxy) -> None:
        """Ask for all who wait, if a question is due."""
        is_again = self._asks_again and bool(self._asked)
        if not is_again and (not self._waiting or (self._asked and (not self._age or self._is_full))):
            return
        self._waiting = [reader for reader in self._waiting if not reader.done()]
        if not self._waiting and not is_again:
            return
        self._rounds += 1
        context = _CONTEXT.pack(self._node, self._nonce, self._rounds)
        if self._quorum_readers:
            context += _QUORUM_MARK
            end_lease(node)
        asked_at = self._loop.time()  # before: with a lease, this is when the answer is decided
        try:
            node.read_index(context)
        except ReadDroppedError as error:
            self.why_waiting = error.reason.value
            return
        self._age = 0
        self._asks_again = False
        self._asked.append(_Round(context, asked_at, self._waiting))
        self._waiting = []

    @property
    def _is_full(self) -> bool:
        return len(self._asked) >= _MOST_ROUNDS

    def answer(self, context: bytes) -> None:
        """Let all read who came before the question under `context`: the state is new enough for them."""
        count = next((place for place, one in enumerate(self._asked, 1) if one.context == context), 0)
        if not count:
            return
        answered, self._asked = self._asked[:count], self._asked[count:]
        self._timeouts = 1
        self.fresh_at = answered[-1].asked_at
        for one in answered:
            for reader in one.readers:
                if not reader.done():
                    reader.set_result(None)

    def refuse_quorum_readers(self, reason: str) -> None:
        """Give an error to all readers who do not trust a lease."""
        for reader in self._quorum_readers:
            if not reader.done():
                reader.set_exception(NotServedError(reason, may_still_happen=False))

    def abort(self, context: bytes) -> None:
        """Take note that the question under `context` will have no answer."""
        if self._asked and self._asked[-1].context == context:
            self.ask_again()

    def ask_again(self) -> None:
        """Let `ask` put another question at once. The answers to earlier ones still count."""
        self._asks_again = bool(self._asked)

    def on_ticks(self, ticks: int, timeout: int, cause: str = "") -> None:
        """Time passed: ask again after the back-off, which begins with `timeout` ticks, and let readers give up who
        have waited too long.
        """
        self._age += ticks
        self._clock += ticks
        if not self._began:
            self._asked.clear()
            self._timeouts = 1
        elif self._asked and not self._asks_again and self._age >= self._timeouts * timeout:
            self.why_waiting = "the leader does not answer"
            self._timeouts = min(2 * self._timeouts, _MOST_TIMEOUTS)
            self._asks_again = True
        while len(self._asked) > 1 and all(reader.done() for reader in self._asked[0].readers):
            del self._asked[0]
        while self._deadlines and (self._deadlines[0][0] <= self._clock or self._deadlines[0][1].done()):
            reader = self._deadlines.popleft()[1]
            if not reader.done():
                reader.set_exception(NotServedError(cause or self.why_waiting, may_still_happen=False))

    def fail_all(self, reason: str, cause: BaseException | None = None) -> None:
        """Give an error to everybody who waits."""
        waiting = self._waiting + self._deferred + [reader for one in self._asked for reader in one.readers]
        self._waiting, self._deferred, self._asked = [], [], []
        self._deadlines.clear()
        for reader in waiting:
            if not reader.done():
                error = NotServedError(reason, may_still_happen=False)
                error.__cause__ = cause
                reader.set_exception(error)

    def _forget(self, reader: asyncio.Future[None]) -> None:
        self._latencies.observe(now() - self._began.pop(reader))
        if self._quorum_readers:
            self._quorum_readers.pop(reader, None)
