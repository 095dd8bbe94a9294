"""The state of the example: a map from bytes to bytes with revisions, as a replicated state machine.

Its modules:

    machine       Store: applies commands and serves reads
    commands      encoding of commands and replies
    transaction   runs the operations of a command
    leases        leases and their keys
    contents      keys, values, revisions
    snapshot      encoding of snapshots
    formats       the format versions that members agree on, and how a cluster upgrades
    first_format  commands and snapshots of the first version
"""

from __future__ import annotations

from pyraft.blocks.history import Event, HistoryLostError

from .commands import (
    MAX_ITEMS,
    Outcome,
    Reply,
    advance_revision,
    command,
    delete,
    if_absent,
    if_present,
    if_revision,
    if_value,
    is_reply_to,
    put,
)
from .formats import NEWEST as NEWEST_FORMAT
from .formats import raise_format
from .machine import GROUP, Found, Page, Store

__all__ = [
    "GROUP",
    "MAX_ITEMS",
    "NEWEST_FORMAT",
    "Event",
    "Found",
    "HistoryLostError",
    "Outcome",
    "Page",
    "Reply",
    "Store",
    "advance_revision",
    "command",
    "delete",
    "if_absent",
    "if_present",
    "if_revision",
    "if_value",
    "is_reply_to",
    "put",
    "raise_format",
]
