"""WatchedCore: the core of a node, whose read requests and messages a simulation sees."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, cast

from pyraft import Config, NodeProxy, RawNode, ReadOnlyOption
from raftpb import Message
from raftpb.enums import MSG_READ_INDEX

_CALLS: Final = [name for name, kind in vars(RawNode).items() if callable(kind) and not name.startswith("_")]


class _WatchedCore:
    """Has the methods of its RawNode as its own: calling them costs nothing more."""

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
    """Return a core. `asks` is given the context of each read that it asks for, `transfers` the target of each
    transfer that it begins, `steps` each message that it takes. `uses_lease` is given the context before it
    answers a read, its own or another member's, by its lease.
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
