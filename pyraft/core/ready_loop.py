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

_MOST_SERVED: Final = 4096
"""Places of the queue that are left behind before they are cleared away."""


@final
class ReadyLoop:
    """Runs the Ready loop for any number of nodes."""

    def __init__(self) -> None:
        self._nodes: list[DrivenNode] = []
        self._active: list[DrivenNode] = []
        self._next: u64 = 0
        """The place in `_active` of the one that is looked at next."""
        self._is_running = False

    def add(self, node: RawNode | NodeProxy, log: WritableStorage | None, duties: Duties) -> DrivenNode:
        """Handle the Readys of `node` from now on. Do not call its methods `ready`, `advance` and `apply_conf_change`
        any more. `Duties.restore` gets only snapshots that arrive later: restore the Storage's own before you create
        the node, unless a durable state machine has applied its index.

        `log`: the node's Storage, if it is a MemoryStorage or another WritableStorage. The loop writes to it after
        `Duties.persist` has made the data durable. None: `persist` writes to the node's Storage itself. Raises
        MisuseError if there is neither a `log` nor a `persist`, and for a `persist` or `apply` that is `async def`.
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
        """Stop handling this node; if a duty calls this, from the next Ready on. Unfinished writes are ignored.

        Raises ValueError if it is not in the loop.
        """
        self._nodes.remove(driven)
        driven.release()

    def tick(self, count: int = 1) -> None:
        """Advance the clock of every node by `count` ticks, except of failed nodes; see `RawNode.tick`. If a node fails
        here, `run` raises the reason.
        """
        for driven in self._nodes:
            if driven.has_failed():
                continue
            try:
                driven.tick(count)
            except Exception:
                if not driven.has_failed():
                    raise
                driven.wake()  # it may wait for a write

    def run(self, most: int = NO_LIMIT) -> bool:
        """Handle Readys until there is no more work, or until `most` were handled. Return True if there may be more
        work.

        If a duty raises an exception, its node stops, and `run` raises the exception; the next call goes on with the
        other nodes. Raises MisuseError if a duty calls it.
        """
        if self._is_running:
            raise MisuseError("run() within a duty: call the node, and leave it to the loop that is running")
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
                active.append(driven)  # it was cut short: the others come first
            if self._next == _MOST_SERVED:
                del active[:_MOST_SERVED]
                self._next = 0
        active.clear()
        self._next = 0
        return False
