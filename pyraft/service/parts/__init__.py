"""The ready-made parts of a service: their states, and their methods on nodes and clients."""

from __future__ import annotations

from typing import Final

from pyraft.service.callers import BlockingCaller, Caller, Tasks
from pyraft.service.state import State

STATES: Final[dict[str, type[State]]] = {}
"""The states that every service has beside the user's, by the name that they have in the log and in snapshots."""


class AsyncParts(Caller):
    """The parts, for asyncio code."""


class BlockingParts(BlockingCaller):
    """The parts, for blocking code."""


class ServiceParts(AsyncParts, Tasks):
    """The parts that need a node."""
