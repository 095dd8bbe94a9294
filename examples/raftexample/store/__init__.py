"""The state of the example: a map from bytes to bytes with revisions, as a replicated state machine.

Its modules:

    machine       Store: what is applied, and what can be read
    commands      what is replicated, as bytes; the replies
    contents      keys, values, revisions
    snapshot      all of it as bytes
    formats       what all members have agreed to understand; how a cluster gets from one version to the next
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
from .machine import Found, Page, Store

__all__ = [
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
