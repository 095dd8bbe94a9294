"""ReadyLoop: handles the Readys of any number of nodes, and calls the methods of `Duties` in the right order.

    loop = ReadyLoop()
    member = loop.add(node, log, App())     # App derives from Duties
    while True:
        call loop.tick() by the clock, member.receive([m]) for arriving messages, node.propose(data) for requests
        loop.run()

The loop does not look at nodes that have nothing to do. Do not call a loop or its nodes from two threads at the same
time.

Source: docs/ready.md.
"""

from __future__ import annotations

from typing import Final, final

from pyraft.core.driven_node import DrivenNode
from pyraft.core.duties import Duties, check_not_async
from pyraft.core.errors import MisuseError
from pyraft.core.node_like import NodeProxy
from pyraft.core.rawnode import RawNode
from pyraft.core.storage import WritableStorage
from pyraft.core.types import NO_LIMIT, u64

_MAX_SERVED: Final = 4096
"""The number of processed items at the head of the run queue at which they are deleted."""


@final
class ReadyLoop:
    """Handles the Readys of any number of nodes, by calling your `Duties` callbacks in the right order.

    Example:
        ```python
        loop = ReadyLoop()
        driven = loop.add(node, storage, MyDuties())
        driven.receive(messages)  # whenever messages arrive
        loop.tick()  # every 100 ms
        loop.run()  # after messages, ticks and proposals
        ```
    """

    def __init__(self) -> None:
        self._nodes: list[DrivenNode] = []
        self._active: list[DrivenNode] = []
        self._next: u64 = 0
        """The position in `_active` of the next node to serve."""
        self._is_running = False

    def add(self, node: RawNode | NodeProxy, log: WritableStorage | None, duties: Duties) -> DrivenNode:
        """Let the loop handle a node. From now on, do not call its `ready`, `advance` or `apply_conf_change` yourself.

        `Duties.restore` receives only snapshots that arrive later. If the storage already has a snapshot that is newer
        than your state, restore it before you create the node.

        Args:
            node: The node.
            log: The node's storage, if it is a `MemoryStorage` or another `WritableStorage`. The loop updates it after
                `Duties.persist` has finished each write. Pass None if `persist` writes to the node's storage itself.
            duties: Your callbacks for this node.

        Returns:
            A `DrivenNode`, to which you pass the node's incoming messages.

        Raises:
            MisuseError: `log` is None and `duties` has no `persist`, or `persist` or `apply` is an `async def`.
        """
        if log is None and type(duties).persist is Duties.persist:
            raise MisuseError(f"{type(duties).__name__} has no persist(), and no log was given: nothing is kept")
        if log is not None and not hasattr(log, "append"):
            raise MisuseError(f"the loop cannot write to a {type(log).__name__}; pass None, and save in persist()")
        check_not_async(duties, "persist")
        check_not_async(duties, "apply")
        driven = DrivenNode(node, log, duties, self._active)
        self._nodes.append(driven)
        driven.wake()
        return driven

    def remove(self, driven: DrivenNode) -> None:
        """Remove a node from the loop, and ignore the node's unfinished log writes.

        If you call this method from a `Duties` callback, the removal takes effect after the current Ready. With
        `Config.async_storage_writes`, the loop also drops finished writes that it has not yet acknowledged.

        Raises:
            ValueError: The node is not in this loop.
        """
        self._nodes.remove(driven)
        driven.release()

    def tick(self, count: int = 1) -> None:
        """Advance the clock of every node that has not failed.

        If a node fails during the tick, the next `run` raises the exception.

        Args:
            count: The number of ticks that have passed. It is capped at each node's `Config.election_tick`.
        """
        for driven in self._nodes:
            if driven.has_failed():
                continue
            try:
                driven.tick(count)
            except Exception:
                if not driven.has_failed():
                    raise
                driven.wake()  # schedule it so that `run` raises, even if it was waiting for a write

    def run(self, most: int = NO_LIMIT) -> bool:
        """Handle Readys until no node has any more work.

        If a callback raises an exception, its node stops and this method raises the exception. The next call continues
        with the other nodes.

        Args:
            most: The maximum number of Readys to handle in this call.

        Returns:
            True if there may be more work.

        Raises:
            MisuseError: The method was called from a callback.
        """
        if self._is_running:
            raise MisuseError("run() inside a callback: call the node, and leave it to the loop that is running")
        self._is_running = True
        try:
            return self._run(most)
        finally:
            self._is_running = False

    def _run(self, most: u64) -> bool:
        active = self._active
        while self._next < len(active):
            if most <= 0:
                return True
            driven = active[self._next]
            self._next += 1
            most -= driven.serve(most)
            if driven.is_active:
                active.append(driven)  # it still has work: requeue it behind the others
            if self._next == _MAX_SERVED:
                del active[:_MAX_SERVED]
                self._next = 0
        active.clear()
        self._next = 0
        return False
