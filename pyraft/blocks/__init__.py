"""pyraft.blocks: pieces for state machines of `pyraft.host`, and for the code around them.

The keys, locks and jobs of `pyraft.service` are made of them, and so are raftexample and `examples/lock`.

    keyspace    keys in order, with values and revisions
    history     the latest changes of keys, for watchers
    leases      things that end after a time, which the log counts
    holding     a lease as its holder sees it, and its renewal
    leading     a task that runs while this node leads
"""

from __future__ import annotations

from pyraft.blocks.history import Event, History, HistoryLostError
from pyraft.blocks.holding import Held, LockLostError, keep_renewed, now, suspended
from pyraft.blocks.keyspace import Keyspace
from pyraft.blocks.leading import WhileLeading
from pyraft.blocks.leases import Leases

__all__ = [
    "Event",
    "Held",
    "History",
    "HistoryLostError",
    "Keyspace",
    "Leases",
    "LockLostError",
    "WhileLeading",
    "keep_renewed",
    "now",
    "suspended",
]
