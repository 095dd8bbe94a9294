"""The real threads that run the blocking code of an application under test, alongside a virtual loop.

These are anyio's workers, which FastAPI uses for a plain `def`, and the threads created by `start`. The loop collects
their callbacks only when all threads are blocked, and in a fixed thread order, so thread timing cannot affect a run.
"""

from __future__ import annotations

import concurrent.futures
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from types import FrameType
from typing import Final, Generic, TypeVar

T = TypeVar("T")

ANYIO: Final = "anyio._backends._asyncio"
"""The name of the module that implements anyio's worker threads."""

_MAX_SECONDS: Final = 60.0
_POLL_SECONDS: Final = 0.0002


class RealThreads(Generic[T]):
    """Tracks the real threads of one virtual loop, recognized by their `loop` attribute."""

    def __init__(self, loop: object) -> None:
        self._loop = loop
        self._sent: deque[tuple[threading.Thread, T]] = deque()
        self._places: dict[threading.Thread, int] = {}

    def start(self, work: Callable[[], object]) -> None:
        thread = threading.Thread(target=work, daemon=True)
        vars(thread)["loop"] = self._loop
        thread.start()
        self._places[thread] = len(self._places)

    def send(self, step: T) -> None:
        """Queue `step` for the loop. Safe to call from any thread."""
        self._sent.append((threading.current_thread(), step))

    def collect(self) -> list[T]:
        """Wait until all threads block, then return the queued steps. Raises RuntimeError after a minute of real
        time.
        """
        if threads := self._threads():
            self._wait_for(threads)
        sent = [self._sent.popleft() for _ in range(len(self._sent))]
        sent.sort(key=lambda pair: self._places.get(pair[0], -1))
        return [step for _, step in sent]

    def end(self) -> None:
        """Unblock and stop the threads that wait for the loop, since they would keep the Python process from
        exiting.
        """
        frames = sys._current_frames()
        for thread in self._threads():
            frame = frames.get(thread.ident or 0)
            if frame is not None and frame.f_back is not None and _waits(frame):
                if isinstance(future := frame.f_back.f_locals.get("self"), concurrent.futures.Future):
                    future.cancel()
            if not getattr(thread, "stopping", True):
                thread.stop()  # type: ignore[attr-defined]

    def _threads(self) -> list[threading.Thread]:
        return [thread for thread in threading.enumerate() if getattr(thread, "loop", None) is self._loop]

    def _wait_for(self, threads: list[threading.Thread]) -> None:
        for thread in threads:
            self._places.setdefault(thread, len(self._places))
        end = time.monotonic() + _MAX_SECONDS
        while (frame := _find_working(threads)) is not None:
            if time.monotonic() > end:
                raise RuntimeError(
                    f"virtual time stands still while a thread works, and one has been at work for {_MAX_SECONDS:g} "
                    f"s, now at {frame.f_code.co_filename}:{frame.f_lineno}. If it needs the event loop to go on, let "
                    "it wait for a Future, an Event or a Queue"
                )
            time.sleep(_POLL_SECONDS)


def _find_working(threads: list[threading.Thread]) -> FrameType | None:
    """Return the current frame of a thread that is not blocked, or None if all are."""
    living = [thread.ident or 0 for thread in threads if thread.is_alive()]
    found = map(sys._current_frames().get, living)
    return next((frame for frame in found if frame is not None and not _waits(frame)), None)


def _waits(frame: FrameType) -> bool:
    """Return True if `frame` is blocked on an unnotified Condition, as inside a Future, Event or Queue."""
    if frame.f_code is not threading.Condition.wait.__code__:
        return False
    names = frame.f_locals
    return names.get("waiter") in names["self"]._waiters
