"""The HTTP API of the store.

Its modules:

    http_api      HttpApi: routes requests and turns errors into responses
    keys          one key, client sessions
    pages         the keys with a prefix, in order
    conditions    If-Match and If-None-Match
    transactions  conditional reads and writes of several keys, in JSON
    leases        granting, renewing, showing, listing and revoking leases
    writes        from a command to its response; idempotency keys
    throttle      limits the short commands that read or delete much
    turns         spreads costly work over the turns of the event loop
    watches       streams of changes
    feeds         which changes go to which watch
    exports       streams of keys as of one revision
    identity      the id by which those streams name their store
    members       members, leadership
    go_routes     the paths of etcd's raftexample
    changes       membership changes in JSON
    status        the node's status report
    asked         request parsing: path, query, body
    answers       JSON and error responses
"""

from __future__ import annotations

from .asked import MAX_KEY_BYTES, MAX_LINE_BYTES, MAX_UPLOADS, MAX_VALUE_BYTES
from .http_api import HttpApi
from .transactions import check_command

__all__ = ["MAX_KEY_BYTES", "MAX_LINE_BYTES", "MAX_UPLOADS", "MAX_VALUE_BYTES", "HttpApi", "check_command"]
