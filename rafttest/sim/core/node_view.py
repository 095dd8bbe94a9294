"""The interface of a simulated node that clients, coverage and observers use."""

from __future__ import annotations

from typing import Protocol

from pyraft import RawNode
from raftpb.message import ConfState
from rafttest.sim.core.cluster.disk import SimDisk
from rafttest.sim.core.cluster.state_machine import Machine


class NodeView(Protocol):
    """A simulated node. Other code may modify only `waiting` and `reads_waiting`."""

    id: int
    raw: RawNode
    disk: SimDisk
    conf: ConfState
    machine: Machine
    is_up: bool
    has_check_quorum: bool
    started: int
    """The virtual time of the node's last start."""
    applied: int
    """The index of the last entry that the node's application has applied."""
    waiting: set[bytes]
    """The proposals that this node will acknowledge once it has applied them."""
    reads_waiting: list[tuple[int, bytes]]
    """Pending reads, as (read index, context). Each is answered once its index is applied."""

    def is_paused(self) -> bool:
        """Return True if the node is currently paused."""
        ...

    def is_writing(self) -> bool:
        """Return True if the node's append thread has pending writes."""
        ...

    def asking_for_read(self) -> None:
        """Tell the coverage tracker that a ReadIndex request is about to be made."""
        ...

    def settle(self) -> None:
        """After a call to the core, show the new state to the checker and schedule the handling of any Ready."""
        ...
