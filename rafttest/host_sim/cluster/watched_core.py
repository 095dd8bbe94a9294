"""Wraps a node's Raft core so that the simulation can observe its reads, leadership transfers and messages."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, cast

from pyraft import Config, NodeProxy, RawNode, ReadOnlyOption
from raftpb import Message
from raftpb.enums import MSG_READ_INDEX

_CALLS: Final = [name for name, kind in vars(RawNode).items() if callable(kind) and not name.startswith("_")]


class _WatchedCore:
    """A proxy for a RawNode. It stores the node's bound methods as attributes, so calls have no overhead."""

    def __init__(self, raw: RawNode) -> None:
        self.raw = raw
        for name in _CALLS:
            setattr(self, name, getattr(raw, name))


def watch_core(
    config: Config,
    asks: Callable[[bytes], None],
    transfers: Callable[[int], None],
    uses_lease: Callable[[bytes], None],
    steps: Callable[[Message], None] | None = None,
) -> NodeProxy:
    """Return a Raft core that reports to the given callbacks.

    `asks` receives the context of each ReadIndex request that the node makes, `transfers` the target of each leadership
    transfer that it starts, and `steps` each incoming message. `uses_lease` receives the context just before the node
    answers a local or forwarded read from its lease.
    """
    raw = RawNode(config)
    core: Any = _WatchedCore(raw)

    def note_read(context: bytes) -> None:
        if raw._raft.lease.is_running(raw._raft.ticks):
            uses_lease(context)

    def read_index(context: bytes) -> None:
        asks(context)
        note_read(context)
        raw.read_index(context)

    def transfer_leader(to: int) -> object:
        if (refusal := raw.transfer_leader(to)) is None:
            transfers(to)
        return refusal

    def step(message: Message) -> None:
        if steps is not None:
            steps(message)
        if message.type is MSG_READ_INDEX:
            note_read(message.entries[0].data)
        raw.step(message)

    core.read_index, core.transfer_leader = read_index, transfer_leader
    if steps is not None or config.read_only_option is ReadOnlyOption.ReadOnlyLeaseBased:
        core.step = step
    return cast(NodeProxy, core)
