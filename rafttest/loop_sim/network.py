"""The virtual network of the loop simulator."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from rafttest.virtual.connection import End
from rafttest.virtual.loop import VirtualLoop
from rafttest.virtual.network import VirtualNetwork
from rafttest.virtual.process import Process


class Network(VirtualNetwork):
    """A VirtualNetwork that resets a connection on a write after the peer's close."""

    def __init__(self, loop: VirtualLoop, random: Random, latency: Callable[[int, int], float]) -> None:
        super().__init__(loop, random, latency, lambda _: None)
        self.split = 0.1
        self.on_write: dict[Process | None, Callable[[], None]] = {}
        """What to call, once, at the next write of a process."""

    def carry(self, end: End, data: bytes | None) -> None:
        """Deliver `data` to the other end. If that has closed, reset the connection, so that a write-only program
        notices.
        """
        if data and end.process in self.on_write:
            self.on_write.pop(end.process)()
        if data and end.other.is_closing() and not end.other.is_gone:
            self.reset(end.other)
        super().carry(end, data)
