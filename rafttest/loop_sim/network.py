"""The virtual network of the loop simulator."""

from __future__ import annotations

from rafttest.virtual.connection import End
from rafttest.virtual.network import VirtualNetwork


class Network(VirtualNetwork):
    """A VirtualNetwork that resets a connection on a write after the peer's close."""

    def carry(self, end: End, data: bytes | None) -> None:
        """Deliver `data` to the other end. If that has closed, reset the connection, so that a write-only program
        notices.
        """
        if data and end.other.is_closing() and not end.other.is_gone:
            self.reset(end.other)
        super().carry(end, data)
