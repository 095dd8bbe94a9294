"""An immutable view of a node's log at one moment, which shares memory with earlier views.

    shared list    [ 1/1  1/2  1/3  2/4  2/5 ]
    one view         ^--------------^             first 1, last 4
    a later view          ^--------------^        first 2, last 5: one entry was added, one was compacted

The shared list is append-only, so the contents of a view never change. The cost of appending an entry does not depend
on the length of the log.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import final

from raftpb.message import Entry


@final
class SharedLog:
    """An immutable view of log entries `first` to `last`; empty if `last < first`."""

    __slots__ = ("_shared", "_shared_first", "first", "last")
    __hash__ = None  # type: ignore[assignment]

    def __init__(self, first: int, entries: Iterable[Entry] = ()) -> None:
        self._shared = list(entries)
        self._shared_first = first
        self.first = first
        self.last = first + len(self._shared) - 1

    def __len__(self) -> int:
        return self.last - self.first + 1

    def __iter__(self) -> Iterator[Entry]:
        return iter(self.entries_from(self.first))

    def __repr__(self) -> str:
        return f"Log({self.first}, {list(self)!r})"

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, SharedLog):
            return NotImplemented
        if self.first != other.first or self.last != other.last:
            return False
        return self._shared is other._shared or all(mine == its for mine, its in zip(self, other, strict=True))

    def entry(self, index: int) -> Entry | None:
        """Return the entry at `index`, or None if it is outside the log."""
        return self._shared[index - self._shared_first] if self.first <= index <= self.last else None

    def entries_from(self, index: int) -> list[Entry]:
        """Return the entries from `index` to the end of the log."""
        return self._shared[max(index, self.first) - self._shared_first : self.last - self._shared_first + 1]

    def then(self, index: int, entries: Sequence[Entry]) -> SharedLog:
        """Return a log with this log's entries below `index`, followed by `entries`. `index` is at most `last + 1`."""
        if not self.first <= index <= self.last + 1:
            raise ValueError(f"expected an index from {self.first} to {self.last + 1}, got {index}")
        same = 0
        at = index - self._shared_first
        while same < len(entries) and at + same < len(self._shared) and self._shared[at + same] == entries[same]:
            same += 1
        if same < len(entries) and at + same < len(self._shared):
            return SharedLog(self.first, [*self._shared[self.first - self._shared_first : at], *entries])
        self._shared.extend(entries[same:])
        return self._window(self.first, index + len(entries) - 1)

    def compacted(self, first: int) -> SharedLog:
        """Return a log without the entries below index `first`."""
        return self if first == self.first else self._window(first, max(self.last, first - 1))

    def _window(self, first: int, last: int) -> SharedLog:
        made = SharedLog(self._shared_first)
        made._shared = self._shared
        made.first, made.last = first, last
        return made

    def common(self, before: SharedLog) -> int:
        """Return the highest index up to which `before` matches this log from its first entry on; 0 if there is
        none.
        """
        end = min(before.last, self.last)
        if before.first > self.first or end < self.first:
            return 0
        if self._shared is before._shared:
            return end
        index = self.first
        while index <= end and self.entry(index) == before.entry(index):
            index += 1
        return index - 1 if index > self.first else 0
