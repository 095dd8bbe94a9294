"""Reads: the reads of one turn of the event loop share a `read_index`."""

from __future__ import annotations

from collections.abc import Iterable

from pyraft import ReadState
from pyraft.io.requests.pending import Caller, Pending, Request
from pyraft.io.requests.stored import TAG_BYTES


class _Read(Request):
    is_proposal = False

    def __init__(self, pending: Pending, callers: list[Caller]) -> None:
        super().__init__(callers, pending.deadline())
        self._node = pending.node
        self._attempts = 0

    def submit(self) -> bool:
        self._attempts += 1
        self._node.read_index(self.tag + self._attempts.to_bytes(8))  # Each attempt needs a context of its own.
        return True


class Reads:
    """Collects reads, and answers them."""

    def __init__(self, pending: Pending) -> None:
        self._pending = pending
        self._callers: list[Caller] = []

    def add(self) -> Caller:
        """Return a future that is done once the state has every write that completed before this call."""
        loop = self._pending.loop
        if not self._callers:
            loop.call_soon(self._start)
        self._callers.append(caller := loop.create_future())
        return caller

    def _start(self) -> None:
        callers, self._callers = self._callers, []  # A read that joined later could miss a write that preceded it.
        self._pending.start(_Read(self._pending, callers))

    def answer(self, reads: Iterable[ReadState]) -> None:
        """Answer confirmed reads. The node has held each one back until its index was applied."""
        for read in reads:
            for caller in self._pending.take(read.context[:TAG_BYTES]):
                if not caller.done():
                    caller.set_result(None)
