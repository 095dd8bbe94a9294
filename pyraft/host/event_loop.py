"""Helpers that set up the process's event loop and garbage collector. A `Host` does not call them itself."""

from __future__ import annotations

import asyncio
import gc
import importlib
import importlib.util
from typing import Final, cast

_YOUNG_OBJECTS: Final = 50_000
"""The collector's first threshold. Requests in flight hold fewer objects, so most are freed before a collection."""


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Return a new event loop: uvloop's if that package is installed, otherwise asyncio's.

    Example:
        ```python
        with asyncio.Runner(loop_factory=new_event_loop) as runner:
            runner.run(main())
        ```
    """
    if importlib.util.find_spec("uvloop") is None:
        return asyncio.new_event_loop()
    return cast(asyncio.AbstractEventLoop, importlib.import_module("uvloop").new_event_loop())


def tune_garbage_collector() -> None:
    """Make the garbage collector run less often, and exclude all existing objects from future collections.

    Call it once, usually after startup. A program with thousands of groups should call it before it opens them, because
    full collections would otherwise block the event loop while the groups are being opened.

    The call affects the whole process: reference cycles among the existing objects are never freed. It raises the
    collector's first threshold to 50,000 allocations, unless that is already higher or is 0 (no collections).

    Example:
        ```python
        tune_garbage_collector()
        openings = [host.open_group(name, Counter()) for name in names]
        groups = await asyncio.gather(*openings)
        ```
    """
    gc.collect()
    gc.freeze()
    young, *older = gc.get_threshold()
    if 0 < young < _YOUNG_OBJECTS:
        gc.set_threshold(_YOUNG_OBJECTS, *older)
