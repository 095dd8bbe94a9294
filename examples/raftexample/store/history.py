"""The latest changes of the store, for those who watch it: see `pyraft.blocks.history`."""

from __future__ import annotations

from pyraft.blocks.history import MAX_BYTES, MAX_EVENTS, Event, History, HistoryLostError

__all__ = ["MAX_BYTES", "MAX_EVENTS", "Event", "History", "HistoryLostError"]
