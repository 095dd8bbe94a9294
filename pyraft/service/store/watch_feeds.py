"""Buffers recent changes for each prefix that is watched on this node. Nothing here is replicated.

All keys share one history, so writes to other keys can evict the events that a watch needs. Each watched prefix
therefore gets its own buffer, called a feed. For a watch that moves here from another node, the node remembers which
keys were recently evicted from the history: if none has the prefix, the watch has missed nothing. That memory is
bounded too, so a waiting watch gets a newer position before the nodes forget what has happened since its last one.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from pyraft.blocks import Event, History, HistoryLostError, Keyspace

MAX_FEED_BYTES: Final = 32 << 20
"""Memory limit for the events in all feeds. The same limit applies separately to the feed objects."""
MAX_FORGOTTEN_BYTES: Final = 8 << 20
_OBJECT_BYTES: Final = 150
"""Estimated overhead of each event or key object, in addition to its payload."""
_FEED_BYTES: Final = 500
_SPAN_BYTES: Final = 32 << 10


class _Feed(History):
    """The buffered changes under one prefix. `Feeds` limits the buffer's size."""

    def __init__(self, oldest: int) -> None:
        super().__init__(oldest)
        self.bytes = 0
        self.is_used = True

    def halve(self) -> int:
        """Drop the older half of the events, and return the number of bytes freed."""
        count = (len(self.events) + 1) // 2
        freed = sum(map(_weight, self.events[:count]))
        self.oldest = self.events[count - 1][0] + 1
        self.bytes -= freed
        del self.events[:count]
        return freed


class _Span(NamedTuple):
    """One batch of events evicted from the history: their sorted keys, and the last revision of each key."""

    last: int
    keys: list[bytes]
    revisions: list[int]
    size: int


class Feeds:
    """The per-prefix change buffers (feeds) of a node. `on_change` is called with a feed's prefix on each new
    change, and when positions may have become stale.
    """

    def __init__(self, keys: Keyspace, on_change: Callable[[bytes], None]) -> None:
        self._on_change = on_change
        self._begin(keys)

    def _begin(self, keys: Keyspace) -> None:
        self._keys, self._history = keys, keys.history
        keys.on_forget = self._note_forgotten
        self._feeds: dict[bytes, _Feed] = {}
        self._lengths: list[int] = []
        """The distinct lengths of the watched prefixes, in ascending order."""
        self._bytes = self._own_bytes = 0
        self._spans: deque[_Span] = deque()
        self._span_bytes = 0
        self._known_from = keys.history.oldest
        """First revision from which every change is recorded, either in `_spans` or in the history."""
        self._mark = self._stale_before = 0
        """A mark is the last evicted revision each time an eighth of MAX_FORGOTTEN_BYTES has been added to `_spans`.
        These are the latest mark and the one before it.
        """
        self._bytes_since_mark = 0

    def move_to(self, keys: Keyspace) -> None:
        """Switch to the keyspace restored from a snapshot. Reset the feeds if its history does not reach back to the
        old keyspace's revision.
        """
        old, history = self._keys, keys.history
        if old.history is not self._history or not history.oldest <= old.revision + 1 <= keys.revision + 1:
            self._begin(keys)
            return
        if forgotten := [event for event in old.history.events if event[0] < history.oldest]:
            self._note_forgotten(forgotten)
        self._keys, self._history = keys, history
        keys.on_forget = self._note_forgotten
        for event in history.since(old.revision + 1, len(history.events)):
            self.add(event)

    def add(self, event: Event) -> None:
        """Append a change to every feed whose prefix matches its key."""
        key = event[1]
        for length in self._lengths:
            if length > len(key):
                break
            if (feed := self._feeds.get(prefix := key[:length])) is not None:
                feed.events.append(event)
                feed.bytes += (weight := _weight(event))
                self._bytes += weight
                self._on_change(prefix)
        if self._bytes > MAX_FEED_BYTES:
            self._shrink()

    def _shrink(self) -> None:
        """Evict events from the largest feeds, so that a busy prefix does not displace the changes of a quiet one."""
        while self._bytes > MAX_FEED_BYTES * 3 // 4:
            largest = max(feed.bytes for feed in self._feeds.values())
            for feed in self._feeds.values():
                if 2 * feed.bytes > largest:
                    self._bytes -= feed.halve()

    def history_for(self, prefix: bytes, after: int) -> tuple[History, int]:
        """Return a history with all changes under `prefix` after revision `after`, and the revision to start reading
        at.

        Also opens a feed for the prefix, unless the feeds have reached their memory limit. Raises HistoryLostError.
        """
        if self._keys.history is not self._history:  # A new epoch has replaced the history.
            self._begin(self._keys)
        feed, history = self._feeds.get(prefix) or self._open(prefix), self._history
        feed.is_used = True
        if after + 1 >= feed.oldest:
            return feed, after + 1
        if after + 1 < history.oldest and self._may_have_forgotten(prefix, after):
            raise HistoryLostError(history.oldest)
        return history, max(after + 1, history.oldest)

    def is_stale(self, after: int) -> bool:
        """Return True if a watch at revision `after` needs a newer position, to be able to resume on another node."""
        return after < self._stale_before

    def _open(self, prefix: bytes) -> _Feed:
        feed = _Feed(self._keys.revision + 1)
        if self._own_bytes < MAX_FEED_BYTES:
            self._own_bytes += _FEED_BYTES + len(prefix)
            self._feeds[prefix] = feed
            if len(prefix) not in self._lengths:
                self._lengths = sorted([*self._lengths, len(prefix)])
        return feed

    def drop_unused(self) -> None:
        """Drop the feeds that were not queried since the previous call."""
        self._feeds = {prefix: feed for prefix, feed in self._feeds.items() if feed.is_used}
        self._lengths = sorted(set(map(len, self._feeds)))
        self._own_bytes = sum(_FEED_BYTES + len(prefix) for prefix in self._feeds)
        self._bytes = sum(feed.bytes for feed in self._feeds.values())
        for feed in self._feeds.values():
            feed.is_used = False

    def _note_forgotten(self, events: list[Event]) -> None:
        if self._keys.history is not self._history:  # A new epoch has replaced the history.
            self._begin(self._keys)
            return
        revisions = {key: revision for revision, key, _ in events}
        keys = sorted(revisions)
        size = _SPAN_BYTES + _OBJECT_BYTES * len(keys) + sum(map(len, keys))
        self._spans.append(_Span(events[-1][0], keys, [revisions[key] for key in keys], size))
        self._span_bytes += size
        while self._span_bytes > MAX_FORGOTTEN_BYTES:
            oldest = self._spans.popleft()
            self._span_bytes -= oldest.size
            self._known_from = oldest.last + 1
        self._bytes_since_mark += size
        if self._bytes_since_mark >= MAX_FORGOTTEN_BYTES // 8:
            self._stale_before, self._mark, self._bytes_since_mark = self._mark, events[-1][0], 0
            for prefix in self._feeds:
                self._on_change(prefix)

    def _may_have_forgotten(self, prefix: bytes, after: int) -> bool:
        return after + 1 < self._known_from or any(
            max(revisions[bisect_left(keys, prefix) : bisect_left(keys, prefix + b"\xff")], default=0) > after
            for last, keys, revisions, _ in self._spans
            if last > after
        )


def _weight(event: Event) -> int:
    return _OBJECT_BYTES + len(event[1]) + len(event[2] or b"")
