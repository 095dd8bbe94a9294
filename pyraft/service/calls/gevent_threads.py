"""Real threads, also in a process in which gevent has made `threading` start greenlets.

asyncio keeps the running loop by real thread, so a loop in a greenlet would seem to run in all others.
"""

from __future__ import annotations

import _thread
import sys
import threading
from collections.abc import Callable
from importlib import import_module
from selectors import BaseSelector
from typing import Any


def _is_patched() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


def _real(name: str) -> Any:
    return sys.modules["gevent.monkey"].get_original("_thread", name) if _is_patched() else getattr(_thread, name)


def real_lock() -> threading.Lock:
    """Return a lock between real threads. A greenlet must not wait for anything while it holds it."""
    lock: threading.Lock = _real("allocate_lock")()
    return lock


def real_ident() -> int:
    """Return the identity of the real thread."""
    return int(_real("get_ident")())


def start_thread(run: Callable[[], None], name: str) -> None:
    """Call `run` in a real daemon thread."""
    if _is_patched():
        _real("start_new_thread")(run, ())
    else:
        threading.Thread(target=run, name=name, daemon=True).start()


def new_selector() -> BaseSelector:
    """Return a selector for a loop in this thread. Under gevent the loop's executor runs in greenlets beside it."""
    if _is_patched():
        selector: BaseSelector = import_module("gevent.selectors").GeventSelector()
    else:
        selector = import_module("selectors").PollSelector()  # a forked child would share an epoll
    return selector


class Signal:
    """Any thread sets it, once. The thread or greenlet that has made it waits for it, once; other greenlets go on."""

    def __init__(self) -> None:
        self._lock = real_lock()
        self._watcher: Any = None
        self._event: Any = None
        if _is_patched():
            self._event = import_module("gevent.event").Event()
            self._watcher = import_module("gevent").get_hub().loop.async_()
            self._watcher.start(self._event.set)
        else:
            self._lock.acquire()

    def set(self) -> None:
        """End the waiting."""
        if self._event is None:
            self._lock.release()
            return
        with self._lock:
            if self._watcher is not None:
                self._watcher.send()

    def wait(self) -> None:
        """Return when it is set."""
        if self._event is None:
            self._lock.acquire()
            return
        try:
            self._event.wait()
        finally:
            with self._lock:
                self._watcher.close()
                self._watcher = None
