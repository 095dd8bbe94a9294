"""History keeps a store's most recent changes, for watches.

The history is part of the replicated state and of snapshots, so it is the same on every node, and a watcher whose node
dies can resume on another. Its size is bounded. Asking for dropped changes raises `HistoryLostError`.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Final

Event = tuple[int, bytes, bytes | None]
"""One change: (revision, key, value). The value is None if the key was deleted.

It is a plain tuple, so that the garbage collector does not have to scan it repeatedly.
"""

MAX_EVENTS: Final = 20_000
MAX_BYTES: Final = 4 << 20
"""The history's size limits, in events and in bytes. When one is exceeded, the older half is dropped."""


class HistoryLostError(Exception):
    """A watch needs changes that are no longer kept. Read the keys again, and watch from the revision of that read.

    Attributes:
        oldest: The oldest revision from which the history is complete.
    """

    def __init__(self, oldest: int) -> None:
        super().__init__(f"the history begins with revision {oldest}; read the keys again, and watch from there")
        self.oldest = oldest

    def __reduce__(self) -> tuple[type[HistoryLostError], tuple[int], dict[str, object]]:
        return type(self), (self.oldest,), {"args": self.args}  # the text may have been replaced


class History:
    """A bounded list of key changes, ordered by revision."""

    def __init__(self, oldest: int, events: list[Event] | None = None) -> None:
        """Create a history that is complete from revision `oldest` onward."""
        self.oldest = oldest
        self.events = events if events is not None else []
        self._size = sum(map(_size, self.events))

    def add(self, events: list[Event]) -> list[Event] | None:
        """Append the key changes (`events`) of one revision to the history from which watches read.

        Returns:
            The old events that were dropped to keep the history within its size limits, or None if none were dropped.
        """
        self.events += events
        for _, key, value in events:
            self._size += len(key) + (len(value) if value else 0)
        if len(self.events) > MAX_EVENTS or self._size > MAX_BYTES:
            return self._forget_half()
        return None

    def since(self, revision: int, count: int) -> list[Event]:
        """Return up to `count` events, starting at `revision`, plus any further events of the last revision returned.

        Raises:
            HistoryLostError: The history no longer reaches back to `revision`.
        """
        if revision < self.oldest:
            raise HistoryLostError(self.oldest)
        events = self.events
        begin = bisect_left(events, (revision,))
        end = begin + count
        if end < len(events):
            end = bisect_left(events, (events[end - 1][0] + 1,), end - 1)
        return events[begin:end]

    def _forget_half(self) -> list[Event]:
        """Drop the oldest revisions until the history is at about half its limits, or only one revision is left.

        Return the dropped events.
        """
        events = self.events
        size, count = self._size, 0
        while count < len(events) and (len(events) - count > MAX_EVENTS // 2 or size > MAX_BYTES // 2):
            size -= _size(events[count])
            count += 1
        last = events[-1][0]
        whole = min(bisect_left(events, (events[count - 1][0] + 1,)), bisect_left(events, (last,)))
        self._size = size - sum(map(_size, events[count:whole])) + sum(map(_size, events[whole:count]))
        self.oldest = events[whole][0]
        forgotten = events[:whole]
        del events[:whole]
        return forgotten


def _size(event: Event) -> int:
    _, key, value = event
    return len(key) + len(value or b"")
