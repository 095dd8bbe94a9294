"""An HTTP client for the store that reports the exact outcome of each request.

A write has three outcomes: done, certain never to happen (RefusedError), or unknown (UnknownOutcomeError), meaning that
it may have happened or may still happen. Most programs want `examples.raftexample.cluster.Cluster`, which chooses nodes
and retries for them.

Its modules:

    failover      Failover: asks one node after another; `Cluster` is built on it
    sessions      numbers the writes, so that each is applied once
    client        Client: one request to one node
    answers       from a response to its result or error
    export_lines  decodes an export
    wire          HTTP/1.1
    checks        checks of arguments
    values        what the calls take and return
    errors        what they raise
"""

from __future__ import annotations

from .client import Client
from .errors import (
    BadRequestError,
    ConditionFailedError,
    ForbiddenError,
    HistoryLostError,
    LeaseNotFoundError,
    ProtocolError,
    RefusedError,
    SessionExpiredError,
    TurnedAwayError,
    UnauthorizedError,
    UnavailableError,
    UnknownOutcomeError,
)
from .values import Changes, Export, Found, Key, NodeStatus, Once, Page, apply_changes, write_all

__all__ = [
    "BadRequestError",
    "Changes",
    "Client",
    "ConditionFailedError",
    "Export",
    "ForbiddenError",
    "Found",
    "HistoryLostError",
    "Key",
    "LeaseNotFoundError",
    "NodeStatus",
    "Once",
    "Page",
    "ProtocolError",
    "RefusedError",
    "SessionExpiredError",
    "TurnedAwayError",
    "UnauthorizedError",
    "UnavailableError",
    "UnknownOutcomeError",
    "apply_changes",
    "write_all",
]
