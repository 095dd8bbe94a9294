"""The key ranges that one attempt at a transaction has read.

All ranges are valid at the same revision, so overlapping ranges are merged. A key then counts once against the limit,
however often it is listed.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from pyraft.service.store import commits
from pyraft.service.store.commits import Range, check_count


class Span(NamedTuple):
    """The keys with `prefix` from `after` (exclusive) to `last` (inclusive). None means unbounded on that side."""

    prefix: str
    after: str | None
    last: str | None

    def covers(self, key: str) -> bool:
        prefix, after, last = self
        return key.startswith(prefix) and (after is None or key > after) and (last is None or key <= last)

    def touches(self, other: Span) -> bool:
        """Return True if the two spans have the same prefix, and overlap or are adjacent."""
        return self.prefix == other.prefix and not self._ends_before(other) and not other._ends_before(self)

    def _ends_before(self, other: Span) -> bool:
        return self.last is not None and other.after is not None and self.last < other.after

    def joined(self, other: Span) -> Span:
        """Return the union of this span and `other`, which must touch it."""
        after = None if self.after is None or other.after is None else min(self.after, other.after)
        last = None if self.last is None or other.last is None else max(self.last, other.last)
        return Span(self.prefix, after, last)


class ReadRanges:
    def __init__(self) -> None:
        self.spans: dict[Span, tuple[set[str], int]] = {}
        """For each span: its stored keys, and their newest revision."""
        self.key_count = 0

    def count_with(self, span: Span, keys: Iterable[str]) -> int:
        """Return what `key_count` would be after `add`."""
        return self.key_count + len(set(keys).difference(*(self.spans[one][0] for one in self.touching(span))))

    def touching(self, span: Span) -> list[Span]:
        """Return the spans with which `span` would be merged."""
        return [one for one in self.spans if one.touches(span)]

    def add(self, span: Span, keys: Iterable[str], newest: int) -> None:
        """Record that `span` was read and contains `keys`. Raises TransactionTooLargeError."""
        merged = set(keys)
        count = self.count_with(span, merged)
        check_count(count, commits.MAX_RANGE_KEYS, "keys in the ranges that it reads")
        for other in self.touching(span):
            other_keys, other_newest = self.spans.pop(other)
            merged |= other_keys
            newest = max(newest, other_newest)
            span = span.joined(other)
        self.spans[span] = (merged, newest)
        self.key_count = count

    def as_sent(self) -> list[Range]:
        """Return the ranges in the form that is sent to replicas for validation."""
        return [(*span, len(keys), newest) for span, (keys, newest) in self.spans.items()]
