"""Who is inside the block of a lock.

The thread or task that enters a block need not stay in it. A generator yields, and a framework such as FastAPI enters a
dependency in a thread of its pool, which then serves other requests. So a holder is known by the `with` statements
that have entered its block: the lock's own, and those around it of context managers and exit stacks.
"""

from __future__ import annotations

import asyncio
import gc
import inspect
import sys
import threading
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack
from types import AsyncGeneratorType, CodeType, CoroutineType, FrameType
from typing import Final

from pyraft.service.parts.with_blocks import WithBlock, is_loop_header, with_blocks

LOOK_AGAIN_SECONDS: Final = 0.05
"""How often a holder that has lost its lock outside its block is looked for, in case it comes back."""

_ENTER_METHODS: Final = ("__enter__", "__aenter__", "enter_context", "enter_async_context")
_STACK_METHODS: Final = (ExitStack.enter_context.__code__, AsyncExitStack.enter_async_context.__code__)
_ASYNC: Final = inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR


class Holder:
    """A thread or task that asks for a lock, and then holds it."""

    def __init__(self, runner: object, frame: FrameType | None) -> None:
        """`runner`: the task, or the identity of the thread. `frame`: the one that enters the block."""
        self._runner = runner
        self._callers = {(id(one), one.f_code) for one in _stack(frame)}
        """The stack at the entry. It has no frames, whose variables would stay alive."""
        self._blocks: list[tuple[FrameType, WithBlock]] = []
        """The statements that have entered the block, from the innermost outwards."""
        self._home: tuple[FrameType, WithBlock] | None = None
        """The statement that the runner cannot leave without ending it; None if no such statement is known."""
        self._loop: tuple[int, CodeType] | None = None
        """The function whose `for` loop runs the generator that has the block."""
        self._find_blocks(frame)

    def _find_blocks(self, frame: FrameType | None) -> None:
        while frame is not None:
            is_stack = frame.f_code in _STACK_METHODS
            found = _block_of_stack(frame) if is_stack else _block_being_entered(frame)
            if found is not None:
                self._blocks.append(found)
                frame, block = found
                if not self._can_leave(block):
                    self._home = found
                    return
            elif frame.f_code.co_name not in _ENTER_METHODS:
                if is_loop_header(frame.f_code, frame.f_lasti):
                    self._loop = (id(frame), frame.f_code)
                return
            frame = frame.f_back

    def _can_leave(self, block: WithBlock) -> bool:
        """Return True if the runner may go elsewhere while `block` is open."""
        return block.yields

    def would_block(self, asker: Holder) -> bool:
        """Return True if `asker` would wait for itself, because this holder's block cannot end while it waits."""
        if asker._runner != self._runner:
            return False
        return self._loop in asker._callers or any(
            (id(frame), frame.f_code) in asker._callers and frame.f_lasti in block.body for frame, block in self._blocks
        )

    def forget(self) -> None:
        """Drop the frames at the end of the block. They refer to the lock, and would be cyclic garbage."""
        self._blocks, self._home = [], None


class OwnTask(Holder):
    """The running task, in a plain `async with` block of this library."""

    def __init__(self) -> None:
        super().__init__(asyncio.current_task(), None)

    def would_block(self, asker: Holder) -> bool:
        """See `Holder`."""
        return asker._runner is self._runner


class TaskHolder(Holder):
    """The running task, which enters a block of the application."""

    def __init__(self, frame: FrameType) -> None:
        self._task = asyncio.current_task()
        super().__init__(self._task, frame)

    def is_inside(self) -> bool:
        """Return True if the task, which must be suspended, waits inside the block."""
        if self._task is None or self._task.done():
            return False
        if self._home is not None:
            frame, block = self._home
            return frame.f_lasti in block.body
        awaited = list(_awaited_frames(self._task))
        return any(frame in awaited and frame.f_lasti in block.body for frame, block in self._blocks)


class ThreadHolder(Holder):
    """The running thread or greenlet, which enters a block of the application."""

    def __init__(self, frame: FrameType) -> None:
        self.thread = threading.get_ident()
        greenlet = sys.modules.get("greenlet")
        self._is_greenlet = greenlet is not None and greenlet.getcurrent().parent is not None
        super().__init__(self.thread, frame)

    def _can_leave(self, block: WithBlock) -> bool:
        return block.yields or block.awaits

    def would_block(self, asker: Holder) -> bool:
        """See `Holder`. A coroutine needs its thread's event loop to leave the block, and a waiting thread stops it."""
        is_in_coroutine = any(frame.f_code.co_flags & _ASYNC for frame, _ in self._blocks)
        return (is_in_coroutine and asker._runner == self._runner) or super().would_block(asker)

    @property
    def can_be_interrupted(self) -> bool:
        """False if the thread could leave a generator, or switch greenlets, just before an exception reaches it."""
        return self._home is not None and not self._is_greenlet

    def is_inside(self) -> bool:
        """Return True if the thread runs the block now. Any thread may ask."""
        if (home := self._home) is None:
            return False
        frame, block = home
        return frame in _stack(sys._current_frames().get(self.thread)) and frame.f_lasti in block.body


def _stack(frame: FrameType | None) -> Iterator[FrameType]:
    while frame is not None:
        yield frame
        frame = frame.f_back


def _block_being_entered(frame: FrameType) -> tuple[FrameType, WithBlock] | None:
    return next(((frame, block) for block in with_blocks(frame.f_code) if frame.f_lasti in block.entry), None)


def _block_of_stack(entering: FrameType) -> tuple[FrameType, WithBlock] | None:
    """Find the `with ... as stack` of the exit stack whose method runs in the frame `entering`."""
    stack = entering.f_locals["self"]
    for frame in _stack(entering.f_back):
        for block in with_blocks(frame.f_code):
            if block.target and frame.f_lasti in block.body and frame.f_locals.get(block.target) is stack:
                return frame, block
    return None


def _awaited_frames(task: asyncio.Task[object]) -> Iterator[FrameType | None]:
    """Yield the frames of the coroutines and async generators in which a task waits."""
    awaited: object = task.get_coro()
    while awaited is not None:
        if isinstance(awaited, CoroutineType):
            yield awaited.cr_frame
            awaited = awaited.cr_await
        elif isinstance(awaited, AsyncGeneratorType):
            yield awaited.ag_frame
            awaited = awaited.ag_await
        elif type(awaited).__name__ in ("async_generator_asend", "anext_awaitable"):
            awaited = gc.get_referents(awaited)[0]  # no attribute leads to the generator
        else:
            return
