"""The process that a host runs in: its event loop, and its garbage collector. The library itself sets up neither."""

from __future__ import annotations

import asyncio
import gc
import importlib
import importlib.util
from typing import Final, cast

_YOUNG_OBJECTS: Final = 50_000
"""Requests under way hold fewer objects than this, so most are freed before the collector looks at them."""


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Return a new event loop, uvloop's if that is installed; for `asyncio.Runner(loop_factory=new_event_loop)`."""
    if importlib.util.find_spec("uvloop") is None:
        return asyncio.new_event_loop()
    return cast(asyncio.AbstractEventLoop, importlib.import_module("uvloop").new_event_loop())


def tune_garbage_collector() -> None:
    """Let the garbage collector run less often, and skip the objects that exist now. Call it once, after start-up.

    It affects the whole process: reference cycles among those objects are never freed. A first threshold that is
    higher already, or 0 (no collections), stays.
    """
    gc.collect()
    gc.freeze()
    young, *older = gc.get_threshold()
    if 0 < young < _YOUNG_OBJECTS:
        gc.set_threshold(_YOUNG_OBJECTS, *older)
