"""Tells whether the thread or task that took a lock is still inside its block, and so may be interrupted.

The thread or task that takes a lock may go on to unrelated work: a generator yields, or a thread of a pool serves the
next request. So it counts as inside only while it runs a function that has entered the lock or a context manager around
it, or that has the exit stack on which one of those was entered.
"""

from __future__ import annotations

import asyncio
import gc
import inspect
import sys
import threading
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack
from types import AsyncGeneratorType, CoroutineType, FrameType, FunctionType, GeneratorType, ModuleType
from typing import Any, Final

LOOK_AGAIN_SECONDS: Final = 0.05
"""How often a holder that has lost its lock outside its block is looked for, in case it comes back."""

_STACK_METHODS: Final = (ExitStack.enter_context.__code__, AsyncExitStack.enter_async_context.__code__)
_ASYNC: Final = inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR
_AWAITABLE_WRAPPERS: Final = ("async_generator_asend", "async_generator_athrow", "anext_awaitable", "coroutine_wrapper")


class Holder:
    """A thread or task that asks for a lock, and then holds it."""

    def __init__(self, runner: object, frame: FrameType | None) -> None:
        """`runner`: the task, or the identity of the thread. `frame`: that of the lock's own enter method."""
        self._runner = runner
        self._positions = {id(one): one.f_lasti for one in _callers(frame)}
        """Where each caller was at the entry. It has no frames, whose variables would stay alive."""
        self._takers = [taker for one in _callers(frame) if (taker := _taker(one)) and not _is_pool(taker)]
        self._stacks = [_Stack(one, runner) for one in _callers(frame) if one.f_code in _STACK_METHODS]

    def _frames(self) -> set[FrameType]:
        """Return the functions in which the runner is inside the block. Some may have returned."""
        return set(self._takers).union(*(stack.frames() for stack in self._stacks))

    def would_block(self, asker: Holder) -> bool:
        """Return True if `asker` would wait for itself, because this holder's block cannot end while it waits."""
        if asker._runner != self._runner:
            return False
        # A function that is back at the call that took the lock has passed it on: a `with` would have ended by then.
        frames = [one for one in self._takers if asker._positions.get(id(one)) != self._positions[id(one)]]
        frames += [one for stack in self._stacks for one in stack.sole_keepers(self._runner)]
        return any(self._is_held_up(frame, asker) for frame in frames)

    def _is_held_up(self, frame: FrameType, asker: Holder) -> bool:
        return id(frame) in asker._positions

    def forget(self) -> None:
        """Drop the frames at the end of the block. They refer to the lock, and would be cyclic garbage."""
        self._takers, self._stacks = [], []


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
        frames = self._frames()
        if any(frame.f_code.co_flags & inspect.CO_COROUTINE and _is_unfinished(frame) for frame in frames):
            return True  # Unlike a generator, a coroutine keeps its task until it ends.
        return not frames.isdisjoint(_awaited_generators(self._task))


class ThreadHolder(Holder):
    """The running thread or greenlet, which enters a block of the application."""

    def __init__(self, frame: FrameType) -> None:
        self.thread = threading.get_ident()
        greenlet = sys.modules.get("greenlet")
        self.can_be_interrupted = greenlet is None or greenlet.getcurrent().parent is None
        """False for a greenlet: the exception could reach another one of its thread."""
        super().__init__(self.thread, frame)

    def _is_held_up(self, frame: FrameType, asker: Holder) -> bool:
        """A coroutine needs its thread's event loop to leave the block, and a waiting thread stops that loop."""
        return bool(frame.f_code.co_flags & _ASYNC and _is_unfinished(frame)) or super()._is_held_up(frame, asker)

    def is_inside(self) -> bool:
        """Return True if the thread runs the block now. Any thread may ask."""
        return not self._frames().isdisjoint(_callers(sys._current_frames().get(self.thread)))


class _Stack:
    """An exit stack on which a lock was entered, with the functions that had it then."""

    def __init__(self, entering: FrameType, runner: object) -> None:
        self._stack = entering.f_locals["self"]
        self._callbacks = self._stack._exit_callbacks
        """`pop_all` moves this object to a new stack. Nothing public tells which stack has the lock."""
        self._keepers: list[FrameType] = []
        self._users: list[FrameType] = []
        """The function that entered the lock, if it reaches the stack in another way, such as through a global."""
        outermost = getattr(runner.get_coro(), "cr_frame", None) if isinstance(runner, asyncio.Task) else None
        for frame in _callers(entering.f_back):
            if _is_pool(frame):
                continue
            if self._is_kept_by(frame):
                self._keepers.append(frame)
            elif frame is entering.f_back:
                self._users.append(frame)
            if frame is outermost:
                break

    @property
    def is_popped(self) -> bool:
        """True if `pop_all` has moved the lock to another stack."""
        return self._stack._exit_callbacks is not self._callbacks

    def frames(self) -> list[FrameType]:
        """Return the functions, without those that have given up the stack or passed the lock on with `pop_all`."""
        return self.keepers() if self.is_popped else self.keepers() + self._users

    def keepers(self) -> list[FrameType]:
        """Return those of the functions that have the lock's stack now."""
        return [frame for frame in self._keepers + self._users if self._is_kept_by(frame)]

    def sole_keepers(self, runner: object) -> list[FrameType]:
        """Return the `keepers`, unless the lock was popped or another task has the stack, and so may close it."""
        keepers = [] if self.is_popped else self.keepers()
        if keepers and isinstance(runner, asyncio.Task):
            others = [task.get_coro() for task in asyncio.all_tasks() if task is not runner]
            if any(variable is self._stack for variable in gc.get_referents(*others)):
                return []
        return keepers

    def _is_kept_by(self, frame: FrameType) -> bool:
        variables = list(frame.f_locals.values())
        return self._is_among(variables) or any(map(self._is_among, filter(None, map(_attributes, variables))))

    def _is_among(self, values: list[Any]) -> bool:
        kind = type(self._stack)  # `pop_all` keeps the class
        return any(getattr(one, "_exit_callbacks", None) is self._callbacks for one in values if type(one) is kind)


def _attributes(value: object) -> list[Any]:
    """Return what an instance has in its `__dict__` and its slots, without running its properties."""
    kind = type(value)
    if issubclass(kind, (type, ModuleType, FunctionType)) or not (kind.__dictoffset__ or hasattr(kind, "__slots__")):
        return []
    try:
        state: Any = object.__getstate__(value)
    except Exception:  # a proxy may raise anything
        return []
    parts = state if isinstance(state, tuple) else (state,)
    return [one for part in parts if part for one in list(part.values())]


def _callers(frame: FrameType | None) -> Iterator[FrameType]:
    while frame is not None:
        yield frame
        frame = frame.f_back


def _taker(frame: FrameType) -> FrameType | None:
    """If `frame` runs an enter method, return the function that has called it, past the method's decorators."""
    name = frame.f_code.co_name
    if name not in ("__enter__", "__aenter__"):
        return None
    method = getattr(type(frame.f_locals.get("self")), name, None)
    code = getattr(method, "__code__", None)
    outermost = next((one for one in _callers(frame) if one.f_code is code), frame)
    return outermost.f_back


def _is_pool(frame: FrameType) -> bool:
    """FastAPI has anyio's threads call `__enter__`, straight from the loop that goes on to other requests."""
    return frame.f_globals.get("__name__") == "anyio._backends._asyncio"


def _is_unfinished(frame: FrameType) -> bool:
    """Return True if the coroutine or generator of `frame` has not ended."""
    if sys.version_info >= (3, 14):
        return frame.f_generator is not None
    return not gc.is_tracked(frame)  # The collector takes over a frame when its function ends.


def _awaited_generators(task: asyncio.Task[object]) -> Iterator[FrameType | None]:
    """Yield the frames of the async generators in which a task waits."""
    awaited: object = task.get_coro()
    while awaited is not None:
        if isinstance(awaited, CoroutineType):
            awaited = awaited.cr_await
        elif isinstance(awaited, GeneratorType):
            awaited = awaited.gi_yieldfrom
        elif isinstance(awaited, AsyncGeneratorType):
            yield awaited.ag_frame
            awaited = awaited.ag_await
        elif type(awaited).__name__ in _AWAITABLE_WRAPPERS:
            awaited = gc.get_referents(awaited)[0]  # no attribute leads to what it wraps
        else:
            return
