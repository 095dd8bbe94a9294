"""Lets a test's time limit end a run, so that no node is blamed for it.

Such a limit, as pytest-timeout sets it, is a signal handler that raises in whatever code is running. The type of the
exception says nothing about its origin: a `pytest.fail` in the program raises the same.
"""

from __future__ import annotations

import asyncio
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

from rafttest.virtual.process import outside

_TIMER_SIGNALS: Final = [getattr(signal, name) for name in ("SIGALRM", "SIGVTALRM") if hasattr(signal, name)]
"""Windows has neither."""


@contextmanager
def obey_time_limit() -> Iterator[None]:
    """If the handler of a timer's signal raises, interrupt the block as Ctrl-C does, and then raise that exception."""
    raised: list[BaseException] = []

    def handle(handler: Callable[..., object], *arguments: object) -> None:
        try:
            outside().run(handler, *arguments)
        except BaseException as error:
            raised.append(error)
            raise KeyboardInterrupt from None  # Tasks and the event loop pass this one on.

    with _wrapped_handlers(handle, raised):
        yield


@contextmanager
def cancel_at_time_limit(test: asyncio.Future[Any]) -> Iterator[None]:
    """If the handler of a timer's signal raises, cancel `test`, and raise that exception again after the block.

    Unlike an interrupt, this leaves the loop fit for the teardown of fixtures. An `Exception` does not count as a time
    limit, because a program may catch it to bound its own work.
    """
    raised: list[BaseException] = []
    loop = test.get_loop()

    def handle(handler: Callable[..., object], *arguments: object) -> None:
        __tracebackhide__ = True  # pytest then shows the line that hung.
        try:
            handler(*arguments)
        except Exception:
            raise
        except BaseException as limit:
            raised.append(limit)
            if asyncio.current_task(loop) is not test:  # Otherwise a cancellation would only cut its clean-up short.
                loop.call_soon(test.cancel, context=outside())
            raise

    with _wrapped_handlers(handle, raised):
        yield


@contextmanager
def _wrapped_handlers(handle: Callable[..., None], raised: list[BaseException]) -> Iterator[None]:
    """Call the handlers of timer signals through `handle`. After the block, raise the first of `raised`, if any."""
    numbers = _TIMER_SIGNALS if threading.current_thread() is threading.main_thread() else []
    handlers = {number: handler for number in numbers if callable(handler := signal.getsignal(number))}
    wrappers = {number: partial(handle, handler) for number, handler in handlers.items()}
    try:
        for number, wrapper in wrappers.items():
            signal.signal(number, wrapper)
        yield
    finally:
        for number, wrapper in wrappers.items():
            if signal.getsignal(number) is wrapper:  # A handler may have set another one.
                signal.signal(number, handlers[number])
        if raised:
            raise raised[0]
