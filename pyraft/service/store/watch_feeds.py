"""Buffers recent changes for each prefix that is watched on this node. Nothing here is replicated.

The history is shared by all keys, so writes of other keys push out what a watch needs. A prefix that is watched at this
node therefore has a feed with its own changes. For a watch that comes from another node, the node remembers which keys
the history has forgotten lately: if none is below the prefix, the watch has missed nothing.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from pyraft.blocks import Event, History, HistoryLostError, Keyspace

MAX_FEED_BYTES: Final = 32 << 20
"""The most that the changes in all feeds take; and the most that the feeds themselves take."""
MAX_FORGOTTEN_BYTES: Final = 8 << 20
_OBJECT_BYTES: Final = 150
"""Counted for each event or key, besides its bytes."""
_FEED_BYTES: Final = 500
_SPAN_BYTES: Final = 32 << 10


class _Feed(History):
    """The changes below one prefix. `Feeds` bounds it."""

    def __init__(self, oldest: int) -> None:
        super().__init__(oldest)
        self.bytes = 0
        self.is_used = True

    def halve(self) -> int:
        """Forget the older half; return the bytes that are freed."""
        count = (len(self.events) + 1) // 2
        freed = sum(map(_weight, self.events[:count]))
        self.oldest = self.events[count - 1][0] + 1
        self.bytes -= freed
        del self.events[:count]
        return freed


class _Span(NamedTuple):
    """The keys of events that the history has forgotten at once, sorted, and the last revision of each."""

    last: int
    keys: list[bytes]
    revisions: list[int]
    size: int


class Feeds:
    """The feeds of a node. `on_change` gets the prefix of each feed that has a new change."""

    def __init__(self, keys: Keyspace, on_change: Callable[[bytes], None]) -> None:
        self._on_change = on_change
        self._begin(keys)

    def _begin(self, keys: Keyspace) -> None:
        self._keys, self._history = keys, keys.history
        keys.on_forget = self._note_forgotten
        self._feeds: dict[bytes, _Feed] = {}
        self._lengths: list[int] = []
        """Those of the prefixes, ascending."""
        self._bytes = self._own_bytes = 0
        self._spans: deque[_Span] = deque()
        self._span_bytes = 0
        self._known_from = keys.history.oldest
        """The spans and the history together are complete from this revision."""

    def move_to(self, keys: Keyspace) -> None:
        """Go on with the keys of a snapshot. If its history does not reach back to the old keys, begin anew."""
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
        """Give a change to the feeds that it is below."""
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
        """Take from the largest feeds, so that a busy prefix does not push out the changes of a quiet one."""
        while self._bytes > MAX_FEED_BYTES * 3 // 4:
            largest = max(feed.bytes for feed in self._feeds.values())
            for feed in self._feeds.values():
                if 2 * feed.bytes > largest:
                    self._bytes -= feed.halve()

    def history_for(self, prefix: bytes, after: int) -> tuple[History, int]:
        """Return a history that has all changes below `prefix` after revision `after`, and the revision from which to
        read it. From now on the prefix has a feed. Raises HistoryLostError.
        """
        if self._keys.history is not self._history:  # a new epoch
            self._begin(self._keys)
        feed, history = self._feeds.get(prefix) or self._open(prefix), self._history
        feed.is_used = True
        if after + 1 >= feed.oldest:
            return feed, after + 1
        if after + 1 < history.oldest and self._may_have_forgotten(prefix, after):
            raise HistoryLostError(history.oldest)
        return history, max(after + 1, history.oldest)

    def _open(self, prefix: bytes) -> _Feed:
        feed = _Feed(self._keys.revision + 1)
        if self._own_bytes < MAX_FEED_BYTES:
            self._own_bytes += _FEED_BYTES + len(prefix)
            self._feeds[prefix] = feed
            if len(prefix) not in self._lengths:
                self._lengths = sorted([*self._lengths, len(prefix)])
        return feed

    def drop_unused(self) -> None:
        """Drop the feeds that nobody has asked for since the last call."""
        self._feeds = {prefix: feed for prefix, feed in self._feeds.items() if feed.is_used}
        self._lengths = sorted(set(map(len, self._feeds)))
        self._own_bytes = sum(_FEED_BYTES + len(prefix) for prefix in self._feeds)
        self._bytes = sum(feed.bytes for feed in self._feeds.values())
        for feed in self._feeds.values():
            feed.is_used = False

    def _note_forgotten(self, events: list[Event]) -> None:
        if self._keys.history is not self._history:  # a new epoch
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

    def _may_have_forgotten(self, prefix: bytes, after: int) -> bool:
        return after + 1 < self._known_from or any(
            max(revisions[bisect_left(keys, prefix) : bisect_left(keys, prefix + b"\xff")], default=0) > after
            for last, keys, revisions, _ in self._spans
            if last > after
        )


def _weight(event: Event) -> int:
    return _OBJECT_BYTES + len(event[1]) + len(event[2] or b"")
