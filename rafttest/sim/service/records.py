"""Records: the tables of the transactions, and what each request of the log does to them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import msgspec

from pyraft.blocks import Event
from pyraft.host import Request
from pyraft.service.statemachine.machine import Machine
from pyraft.service.statemachine.schema import Schema
from pyraft.service.store.state import PartsState
from rafttest.sim.service.invariants import TABLES

FENCE: Final = "fence"
"""The lock by which transactions are fenced."""


@dataclass(frozen=True)
class Cell:
    """The value of every key of the tables. No two attempts write the same one."""

    attempt: int
    expiry: float | None = None
    """The earliest time at which it may expire; None: never."""


Writes = dict[str, Cell | None]
"""By key; None: it is deleted."""


@dataclass(frozen=True, slots=True)
class Step:
    """A request that has changed the tables."""

    index: int
    changes: Writes
    holder: int
    """The token that held the lock `FENCE` just before; 0: none."""


class LogReader:
    """Applies all that any node has applied to a machine of its own, one request at a time."""

    def __init__(self, schema: Schema, entries: Mapping[int, Sequence[Request]]) -> None:
        self._machine = Machine(schema)
        self._entries = entries
        self._index = 0
        self._position = 0
        """How many requests of the entry `_index` were applied."""
        self._changes: Writes = {}

    def steps(self) -> Iterator[Step]:
        """Yield those that have come since the last time."""
        for index in range(self._index, max(self._entries, default=0) + 1):
            if index > self._index:
                self._index, self._position = index, 0
            for request in self._entries.get(index, ())[self._position :]:
                self._position += 1
                parts = next(state for state in self._machine.states.values() if isinstance(state, PartsState))
                parts.on_change, self._changes = self._note, {}
                holder = parts.queues.get(FENCE, [0])[0]
                self._machine.apply([request])
                if self._changes:
                    yield Step(index, self._changes, holder)

    def _note(self, event: Event | str) -> None:
        if not isinstance(event, str) and (key := event[1].decode()).startswith(TABLES):
            self._changes[key] = None if event[2] is None else msgspec.msgpack.decode(event[2], type=Cell)
