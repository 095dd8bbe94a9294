"""A wrapper that gives a node its ticks by the rules for leases in docs/reference/core.md."""

from time import monotonic
from typing import Any

from pyraft import NodeProxy, RawNode
from raftpb import Message


class Clocked:
    """Use it in place of the node, also in `Transport`, `ReadyLoop.add` and `pyraft.aio.Node(config, node)`.

    Call `tick()` several times in each interval, and give each node its own wrapper. It can hold a `RawNode` or a
    `RecordingNode`. A wrapper's `raw` must be the innermost `RawNode`, and this one forwards it like any attribute.
    """

    def __init__(self, inner: RawNode | NodeProxy, interval: float = 0.1) -> None:
        self.inner, self.interval, self.due = inner, interval, monotonic() + interval

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)

    def tick(self, count: int = 1) -> None:
        """Give the node the ticks that are due by the clock, whatever `count` says."""
        if (now := monotonic()) < self.due:
            return
        if self.inner.basic_status().soft_state.leader == self.raw.config.id:
            count = 1 + int((now - self.due) / self.interval)
            self.due += count * self.interval
        else:
            count, self.due = 1, now + self.interval
        self.inner.tick(count)

    def step(self, m: Message) -> None:
        self.tick()
        self.inner.step(m)

    def read_index(self, context: bytes) -> None:
        self.tick()
        self.inner.read_index(context)
