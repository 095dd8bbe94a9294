"""Parks the threads that run a gevent hub, after the last `atexit` handler and before the interpreter finalizes.

Before Python 3.14, a daemon thread that wakes during finalization is ended with `pthread_exit`. In any greenlet but the
thread's first, that unwinds stale C++ frames, and can crash the process. A parked thread never wakes.
"""

from __future__ import annotations

import atexit
import operator
import os
import sys
import time
from collections.abc import Callable
from threading import Lock, get_native_id
from typing import Any

_PARK_SECONDS = 1.0
"""How long the exit waits for threads that are busy."""

_hub_threads: set[HubThread] = set()


def is_finalizing() -> bool:
    """Like `sys.is_finalizing`, but already true in the thread that parks the others.

    A call from any other thread blocks. If it failed, that thread could be printing when Python stops it, which aborts.
    """
    parker = _ParksWhenFreed.native_id
    return sys.is_finalizing() or (parker is not None and parker == get_native_id())


class HubThread:
    """A native thread that is parked at the exit, unless it has ended by then."""

    def __init__(self, loop: Any, new_lock: Callable[[], Lock]) -> None:
        self.loop = loop
        """The loop of the thread's hub. Once it is None, the exit waits for the thread's end instead."""
        self.process = os.getpid()
        self.running, self._never_released = new_lock(), new_lock()
        self.running.acquire()
        self._never_released.acquire()
        _hub_threads.add(self)

    def note_end(self) -> None:
        """Record that the thread has left its hub for good."""
        _hub_threads.discard(self)
        self.running.release()

    def ask_to_park(self) -> None:
        """Make the hub release `running` and block. Any thread may call this."""
        if (loop := self.loop) is not None:
            loop.run_callback_threadsafe(self._park)

    def _park(self) -> None:
        if self.loop is not None:
            # No bytecode may run between the two calls, or the thread could lose the GIL there and wake too late.
            calls: list[Callable[[], object]] = [self.running.release, self._never_released.acquire]
            list(map(operator.call, calls))


class _ParksWhenFreed:
    native_id: int | None = None
    """The thread that has begun to park the others."""

    def __del__(self) -> None:
        threads = [thread for thread in _hub_threads.copy() if thread.process == os.getpid()]
        if not threads:
            return
        _ParksWhenFreed.native_id = get_native_id()
        for thread in threads:
            thread.ask_to_park()
        deadline = time.monotonic() + _PARK_SECONDS
        for thread in threads:
            thread.running.acquire(timeout=max(0.0, deadline - time.monotonic()))


def _park_after_all_handlers() -> None:
    """Later handlers may use a client. Python never calls a handler that is added now, but frees its arguments last."""
    if sys._getframe().f_back is None:  # A program that runs the handlers itself goes on afterwards.
        atexit.register(id, _ParksWhenFreed())


if sys.version_info < (3, 14):
    atexit.register(_park_after_all_handlers)
