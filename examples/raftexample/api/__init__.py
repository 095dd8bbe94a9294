"""The HTTP API of the store.

Its modules:

    http_api      HttpApi: which request is whose, and how errors are answered
    keys          one key, pages of keys, sessions of clients
    conditions    If-Match and If-None-Match
    transactions  several writes under conditions, in JSON
    watches       streams of changes
    exports       streams of all keys as of one revision
    members       members, leadership
    go_routes     the paths of etcd's raftexample
    changes       membership changes in JSON
    status        all that a node knows of itself
    asked         what a request says: path, query, body
    answers       JSON, errors
"""

from __future__ import annotations

from .asked import MAX_KEY_BYTES, MAX_LINE_BYTES, MAX_UPLOADS, MAX_VALUE_BYTES
from .http_api import HttpApi
from .transactions import check_command

__all__ = ["MAX_KEY_BYTES", "MAX_LINE_BYTES", "MAX_UPLOADS", "MAX_VALUE_BYTES", "HttpApi", "check_command"]
