"""The values in the transactions' tables, and a reader that reports how each logged request changes them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import msgspec

from pyraft.blocks import Event
from pyraft.host import Request
from pyraft.service.statemachine.machine import Machine
from pyraft.service.statemachine.schema import Schema
from pyraft.service.store.state import StoreState
from tests.simulators.service.invariants import TABLES

FENCE: Final = "fence"
"""The name of the lock that fences transactions."""


@dataclass(frozen=True)
class Cell:
    """A value in the tables. It is unique to the transaction attempt that wrote it."""

    attempt: int
    expiry: float | None = None
    """The earliest time at which the key may expire; None means never."""


Writes = dict[str, Cell | None]
"""The new value of each written key; None means deleted."""


@dataclass(frozen=True, slots=True)
class Step:
    """A request that has changed the tables."""

    index: int
    changes: Writes
    holder: int
    """The token of the holder of the lock `FENCE` just before the request; 0 if the lock was free."""


class LogReader:
    """Replays the requests that any node has applied on a separate state machine, one request at a time."""

    def __init__(self, schema: Schema, entries: Mapping[int, Sequence[Request]]) -> None:
        self._machine = Machine(schema)
        self._entries = entries
        self._index = 0
        self._position = 0
        """How many requests of the entry `_index` were applied."""
        self._changes: Writes = {}

    def steps(self) -> Iterator[Step]:
        """Yield a `Step` for each request that has changed the tables since the previous call."""
        for index in range(self._index, max(self._entries, default=0) + 1):
            if index > self._index:
                self._index, self._position = index, 0
            for request in self._entries.get(index, ())[self._position :]:
                self._position += 1
                store = next(state for state in self._machine.states.values() if isinstance(state, StoreState))
                store.on_change, self._changes = self._note, {}
                holder = store.queues.get(FENCE, [0])[0]
                self._machine.apply([request])
                if self._changes:
                    yield Step(index, self._changes, holder)

    def _note(self, event: Event | str) -> None:
        if not isinstance(event, str) and (key := event[1].decode()).startswith(TABLES):
            self._changes[key] = None if event[2] is None else msgspec.msgpack.decode(event[2], type=Cell)
