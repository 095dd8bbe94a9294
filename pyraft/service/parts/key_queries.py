"""KeyQueries: the queries of keys. They are not logged, so a new one needs no level; an old leader refuses it."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from pyraft.blocks import Event, HistoryLostError, Keyspace
from pyraft.service.state import State, query

_CHANGES_AT_ONCE: Final = 1000

Revision = Annotated[int, msgspec.Meta(ge=0)]


class KeyQueries(State, dict=True):
    """The base of `PartsState`."""

    def __post_init__(self) -> None:
        self.keys = Keyspace()

    @query
    def find(self, key: str) -> tuple[bytes, int] | None:
        """Return the value and the revision of a key."""
        pair = self.keys.pairs.get(key.encode())
        return pair[:2] if pair is not None else None

    @query
    def scan(self, prefix: str) -> tuple[int, list[tuple[bytes, bytes]]]:
        """Return the revision, and the keys that begin with `prefix` with their values."""
        keys, first = self.keys, prefix.encode()
        return keys.revision, [(key, keys.pairs[key][0]) for key in keys.keys.irange(first, first + b"\xff")]

    @query
    def revision(self) -> int:
        """Return the revision of the last change."""
        return self.keys.revision

    @query(raises=HistoryLostError)
    def changes(self, prefix: str, after: Revision) -> tuple[int, list[Event]]:
        """Return a revision, and all changes below `prefix` that came after revision `after` and up to that one."""
        keys, first = self.keys, prefix.encode()
        if after > keys.revision:  # of another cluster
            raise HistoryLostError(keys.history.oldest)
        events = keys.history.since(after + 1, _CHANGES_AT_ONCE)
        return events[-1][0] if events else after, [event for event in events if event[1].startswith(first)]
