"""Lends a thread to a virtual loop, also if another event loop is running in it, as in a notebook."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager


@contextmanager
def running(loop: asyncio.AbstractEventLoop) -> Iterator[None]:
    """Make `loop` the running loop within the block. Afterwards, the caller's other loop is running again, or none."""
    callers = asyncio._get_running_loop()
    if callers is loop:
        callers = None
    with ExitStack() as undo:
        if callers is not None:
            # Since Python 3.14, a thread has only one current task for all its loops.
            if (task := asyncio.current_task(callers)) is not None:
                asyncio._leave_task(callers, task)
                undo.callback(asyncio._enter_task, callers, task)
            # With its hooks, the caller's loop would finalize the async generators of `loop`.
            undo.callback(sys.set_asyncgen_hooks, *sys.get_asyncgen_hooks())
            sys.set_asyncgen_hooks(None, None)
        undo.callback(asyncio._set_running_loop, callers)
        asyncio._set_running_loop(loop)
        yield
