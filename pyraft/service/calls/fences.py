"""Makes each write in the block of a lock or a job depend on that lock, and each of a leader's task on its term.

The context variable `FENCES` lists the blocks around the running code. Python copies it to the tasks that a block
starts, and to the thread of a blocking client. What those may write after the block depends on how it has ended:

    open ─┬─> finished   it still had its lock, and was not cancelled: their writes are free
          └─> cut off    their writes are refused, because nobody has waited for them

The code that has entered the block, and the code that has left it, is free in both cases. A term never finishes.
"""

from __future__ import annotations

import asyncio
import gc
import os
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import Context, ContextVar, Token
from copy import copy
from typing import TYPE_CHECKING, Final, Self

from pyraft.blocks import Held, LockLostError, now
from pyraft.host import RequestRefusedError, TermChangedError
from pyraft.service.statemachine.envelope import FENCE_LEVEL, LOST, Tokens, is_too_new, wrap

if TYPE_CHECKING:
    from pyraft.service.calls.callers import LocalNode
    from pyraft.service.statemachine.method import Method

FENCES: Final[ContextVar[tuple[Fence, ...]]] = ContextVar("pyraft.service.fences", default=())
get_fences: Final = FENCES.get
"""For the usual paths of other modules, where `FENCES.get()` would build a method object at each call."""

_LOCK_COMMANDS: Final = frozenset(
    f"parts.{name}" for name in ("enqueue", "enqueue_as", "renew", "release", "claim", "claim_at", "end_turn")
)
_REFUSAL_SECONDS: Final = 0.01
"""A refusal waits, or a loop that retries at once would block the event loop, and with it its own cancellation."""


class FormerLeaderError(TermChangedError, LockLostError):
    """A write of a `while_leading` task had no effect, because the task's term is over."""

    def __init__(self, expected: int) -> None:
        super().__init__(expected)
        self.reason = (
            f"this write has no effect: it comes from a `while_leading` task of term {expected}, which is over. Write, "
            "or start a task that must outlive the term, inside `with unfenced():`"
        )
        self.args = (self.reason,)


class Fence:
    """A block whose writes through the node or client `caller` need the lock `held`, or else the `term`."""

    __slots__ = ("_entered", "caller", "held", "is_finished", "is_over", "process", "term")

    def __init__(self, caller: object, held: Held | None = None, term: int = 0) -> None:
        self.caller = caller
        self.held = held
        self.term = term
        self.process = os.getpid()
        self.is_over = False
        self.is_finished = False
        self._entered: Token[tuple[Fence, ...]] | None = None
        """Only the context that has entered the block can use this token; its copies cannot."""

    def open(self) -> None:
        """Fence the writes of this context, and of its later copies."""
        if outer := FENCES.get():
            drop_ended()
            # A task that takes a lock itself does not depend on the earlier block of that lock which has started it.
            outer = tuple(one for one in FENCES.get() if not one._has_lock_of(self))
        self._entered = FENCES.set((*outer, self))

    def close(self, *, is_finished: bool) -> None:
        """End the block, before its lock is released."""
        self.is_finished, self.is_over = is_finished, True
        if is_finished:
            self._entered = None
            if FENCES.get() == (self,):
                FENCES.set(())
                return
        drop_ended()
        if self in (fences := FENCES.get()):
            FENCES.set(tuple(one for one in fences if one is not self))

    def _has_lock_of(self, other: Fence) -> bool:
        if self.held is None or other.held is None:
            return False
        return self.caller is other.caller and self.held.name == other.held.name

    def _has_ended_here(self) -> bool:
        """Return True if the running code is free of this fence. If so, the caller must set `FENCES` next."""
        if self.is_over and (entered := self._entered) is not None:
            with suppress(ValueError, RuntimeError):  # It is another context's, which may just have used it.
                FENCES.reset(entered)
                self._entered = None
                return True
        return self.is_finished


class TaskFence(Fence):
    """A `with` block that fences a task's writes by the lock `held`. Another task may leave it."""

    __slots__ = ("_lock", "is_cancelled")

    def __init__(self, caller: object, held: Held) -> None:
        super().__init__(caller, held)
        self._lock = held
        self.is_cancelled = False
        """Set this if the block was cancelled, and may have swallowed that."""

    def __enter__(self) -> Self:
        self.open()
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        is_cancelled = self.is_cancelled or isinstance(error, asyncio.CancelledError)
        self.close(is_finished=self._lock.is_held and not is_cancelled)
        if self._entered is not None:
            # Free the task that has entered, before it starts others. No attribute exposes the context of a token.
            entering = next(one for one in gc.get_referents(self._entered) if isinstance(one, Context))
            with suppress(RuntimeError):  # The block's coroutine is being destroyed, and no loop runs.
                asyncio.get_running_loop().call_soon(drop_ended, context=entering)

    def outlast_renewals(self) -> None:
        """Let the block write until its lease runs out. A stopping node interrupts it, but has not lost the lock."""
        self.held = copy(self._lock)


def drop_ended() -> None:
    """Remove the fences that have ended for the running task or thread, even if another has closed them."""
    for fence in (fences := FENCES.get()):
        if fence.is_over:
            FENCES.set(tuple([one for one in fences if not one._has_ended_here()]))
            return


def begin_background_task(node: LocalNode, term: int = 0) -> None:
    """Replace the fences that a node's task has inherited by chance, with that of the `term` if it is not 0."""
    FENCES.set((Fence(node, term=term),) if term else ())


@contextmanager
def unfenced() -> Iterator[None]:
    """Free the writes of a `with` block, and of the tasks that it starts, from the locks, jobs and terms around it.

    Use it for a write that is right whoever holds the lock, and to start a task that other code shares. A lock that you
    take inside the block fences writes as usual.

    Example:
        ```python
        async with app.lock("import"):
            with unfenced():
                await app.kv.set("last-attempt", "node 1")
        ```
    """
    before = FENCES.get()
    FENCES.set(())
    try:
        yield
    finally:
        FENCES.set(before)


# -- writes


def is_fenced(caller: object, method: Method) -> bool:
    """Return True if a call through the node or client `caller` is a write that may depend on a lock or a term."""
    for fence in FENCES.get():
        if fence.caller is caller:
            return not (method.is_query or method.is_internal or method.name in _LOCK_COMMANDS)
    return False


def propose_on_node(node: LocalNode, method: Method, request: bytes, term: int = 0) -> Awaitable[bytes]:
    """Propose a command under its fences, and in `term` if that is not 0. Raises LockLostError, and as `propose`."""
    if is_fenced(node, method):
        return _write_on_node(node, request, term)
    return node.group.propose(request, term=term)


async def _write_on_node(node: LocalNode, request: bytes, term: int) -> bytes:
    try:
        while True:
            is_checked = node.level >= FENCE_LEVEL
            tokens, leading = _conditions(node, is_checked=is_checked)
            data = wrap(tokens, request) if tokens and is_checked else request
            try:
                reply = await node.group.propose(data, term=term or leading)
            except TermChangedError:
                if term:
                    raise
                raise FormerLeaderError(leading) from None
            if not reply.startswith(LOST):
                return reply
            _note_loss(node, reply)
    except LockLostError:
        await asyncio.sleep(_REFUSAL_SECONDS)
        raise


async def propose_on_client(
    client: object, send: Callable[[bytes], Awaitable[bytes]], is_checked: Callable[[], Awaitable[bool]], request: bytes
) -> bytes:
    """Send a write under its fences. Raises LockLostError, and as `send`.

    `is_checked` asks whether the cluster takes an envelope, so an upgrade counts at once. Just trying one would not do:
    if its first node dies and the next refuses it, its outcome is unknown.
    """
    try:
        takes_envelope = bool(_conditions(client)[0]) and await is_checked()
        while (tokens := _conditions(client)[0]) and takes_envelope:
            try:
                reply = await send(wrap(tokens, request))
            except RequestRefusedError as error:
                if not is_too_new(error):
                    raise
                _conditions(client)  # The refusal may have taken so long that a lock is lost.
                break
            if not reply.startswith(LOST):
                return reply
            _note_loss(client, reply)
    except LockLostError:
        await asyncio.sleep(_REFUSAL_SECONDS)
        raise
    return await send(request)


def _conditions(caller: object, *, is_checked: bool = False) -> tuple[Tokens, int]:
    """Return the tokens that a write must carry, and its term or 0. Raises LockLostError if a lock is known as lost.

    `is_checked` tells that the cluster will check the tokens, which spares the costly test for a suspended machine.
    """
    tokens, term, process = [], 0, os.getpid()
    for fence in FENCES.get():
        if fence.caller is not caller or fence.process != process:
            continue
        if (held := fence.held) is None:
            term = fence.term
        elif not fence.is_over and (held.until > now() if is_checked else held.is_held):
            tokens.append((held.name, held.token))
        elif not fence.is_finished:
            drop_ended()  # The code that has entered the block is free, even if another task has left it.
            if fence in FENCES.get():
                raise _lost(held)
    return tokens, term


def _note_loss(caller: object, reply: bytes) -> None:
    """Mark the lock that `reply` names as lost, so that the refused write raises when it is tried again.

    If the block has finished, its release has merely overtaken the write, which is then sent without that token.
    """
    name = reply.removeprefix(LOST).decode()
    for fence in FENCES.get():
        if fence.caller is caller and fence.held is not None and fence.held.name == name:
            fence.held.until = 0.0


def _lost(held: Held) -> LockLostError:
    return LockLostError(
        f"this write has no effect: it comes from a block of the lock {held.name!r} with token {held.token}, which "
        "has lost the lock or was cancelled. Write after the block, or start a task that must outlive it inside "
        "`with unfenced():`. If an earlier request of this connection had that block, asyncio has passed on its "
        "context: start uvicorn with --reset-contextvars",
        may_still_happen=False,
    )
