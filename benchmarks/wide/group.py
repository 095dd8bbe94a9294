"""Nodes of one group in one thread, under a loop written by hand."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any, Final

from benchmarks.wide.use import VALUE, Baseline, Stopwatch, expect
from benchmarks.workloads.bench import storage_of
from pyraft import Config, NodeProxy, RawNode


class Group:
    """Nodes 1 to `size`, of which node 1 is made by `first`, and leads. `options` are those of `Config`."""

    def __init__(self, size: int = 3, first: Callable[[Config], RawNode | NodeProxy] = RawNode, **options: Any) -> None:
        ids = list(range(1, size + 1))
        self.logs = {id: storage_of(ids) for id in ids}
        self.nodes = {
            id: (first if id == 1 else RawNode)(Config(id=id, storage=self.logs[id], **options)) for id in ids
        }
        self.cut_off: set[int] = set()
        """The nodes to which messages are lost."""
        self.applied: Counter[int] = Counter()
        """The proposals that each node has applied."""
        self.answered = 0
        self.nodes[1].campaign()
        self.run()

    def run(self) -> None:
        """Handle Readys until no node has one."""
        has_worked = True
        while has_worked:
            has_worked = False
            for id, node in self.nodes.items():
                if node.has_ready():
                    self._serve(id)
                    has_worked = True

    def heal(self, leader: int = 1) -> None:
        """Deliver all messages again, and let a heartbeat find the nodes that are behind."""
        self.cut_off.clear()
        self.nodes[leader].tick()
        self.run()

    def write(self, count: int, *, together: int = 1, at: int = 1, data: bytes = VALUE) -> None:
        """Propose `count` entries at a node, so many `together` before the loop runs."""
        for number in range(1, count + 1):
            self.nodes[at].propose(data)
            if number % together == 0 or number == count:
                self.run()

    def _serve(self, id: int) -> None:
        ready = self.nodes[id].ready()
        self.logs[id].append(ready.entries)
        if ready.hard_state is not None:
            self.logs[id].set_hard_state(ready.hard_state)
        for message in ready.messages:
            if message.to not in self.cut_off:
                self.nodes[message.to].step(message)
        self.applied[id] += sum(1 for entry in ready.committed_entries if entry.data)
        self.answered += len(ready.read_states)
        self.nodes[id].advance()


def _lone_writes(_: int) -> float:
    group, count = Group(), 500
    watch = Stopwatch()
    group.write(count)
    expect(group.applied[3], count)
    return watch.per(count)


LONE_WRITE: Final = Baseline("a lone write on three nodes", _lone_writes)
