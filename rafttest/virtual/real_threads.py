"""RealThreads: the threads in which an application under test runs its blocking code, beside a virtual loop.

They are those of anyio, which FastAPI uses for a plain `def`, and those that `start` makes. The loop takes what they
have sent only when all of them wait, and in the order of the threads. So their speed does not change what it does.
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
"""The module that has anyio's threads."""

_MOST_SECONDS: Final = 60.0
_POLL_SECONDS: Final = 0.0002


class RealThreads(Generic[T]):
    """The threads whose attribute `loop` is `loop`."""

    def __init__(self, loop: object) -> None:
        self._loop = loop
        self._sent: deque[tuple[threading.Thread, T]] = deque()
        self._places: dict[threading.Thread, int] = {}

    def start(self, work: Callable[[], object]) -> None:
        """Do `work` in a new thread."""
        thread = threading.Thread(target=work, daemon=True)
        vars(thread)["loop"] = self._loop
        thread.start()
        self._places[thread] = len(self._places)

    def send(self, step: T) -> None:
        """Leave something for the loop, from any thread."""
        self._sent.append((threading.current_thread(), step))

    def collect(self) -> list[T]:
        """Wait until no thread works; return what was sent. Raises RuntimeError after a minute of real time."""
        if threads := self._threads():
            self._wait_for(threads)
        sent = [self._sent.popleft() for _ in range(len(self._sent))]
        sent.sort(key=lambda pair: self._places.get(pair[0], -1))
        return [step for _, step in sent]

    def end(self) -> None:
        """Let the threads end that wait for the loop: they would keep the process from ending."""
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
        end = time.monotonic() + _MOST_SECONDS
        while (frame := _find_working(threads)) is not None:
            if time.monotonic() > end:
                raise RuntimeError(
                    f"virtual time stands still while a thread works, and one has been at work for {_MOST_SECONDS:g} "
                    f"s, now at {frame.f_code.co_filename}:{frame.f_lineno}. If it needs the event loop to go on, let "
                    "it wait for a Future, an Event or a Queue"
                )
            time.sleep(_POLL_SECONDS)


def _find_working(threads: list[threading.Thread]) -> FrameType | None:
    """Return where one of the threads is at work."""
    living = [thread.ident or 0 for thread in threads if thread.is_alive()]
    found = map(sys._current_frames().get, living)
    return next((frame for frame in found if frame is not None and not _waits(frame)), None)


def _waits(frame: FrameType) -> bool:
    """Return True if a thread waits for a Condition that nobody has notified: within a Future, Event or Queue."""
    if frame.f_code is not threading.Condition.wait.__code__:
        return False
    names = frame.f_locals
    return names.get("waiter") in names["self"]._waiters
