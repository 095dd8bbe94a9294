"""PendingRows: a transaction's uncommitted entries, for stores that change nothing until they commit."""

from __future__ import annotations

from abc import abstractmethod

from mypy_extensions import mypyc_attr

from pyraft.disk.identity import MAX_ID
from raftpb import Entry


class _Changes:
    """A group's log within a transaction: the stored entries below index `end`, followed by `added`."""

    def __init__(self, end: int) -> None:
        self.end = end
        self.added: list[Entry] = []


@mypyc_attr(allow_interpreted_subclasses=True)
class PendingRows:
    """A base class for `Rows` that answers a `Transaction`'s lookups from its uncommitted changes and the store."""

    def __init__(self) -> None:
        """Begin with no changes."""
        self._changes: dict[int, _Changes] = {}

    @abstractmethod
    def stored_term(self, group: int, index: int) -> int | None:
        """Return the term of an entry in the store; None if it is not there."""

    @abstractmethod
    def stored_last(self, group: int) -> int:
        """Return the index of the last entry in the store; 0 if there is none."""

    def term_at(self, group: int, index: int) -> int | None:
        """Return the term of an entry, including uncommitted changes; None if there is no such entry."""
        changes = self._changes.get(group)
        if changes is not None:
            if changes.added and index >= changes.added[0].index:
                position = index - changes.added[0].index
                return changes.added[position].term if position < len(changes.added) else None
            if index >= changes.end:
                return None
        return self.stored_term(group, index)

    def delete_entries(self, group: int, first: int, last: int) -> None:
        """Record a truncation of the log's end. Compaction is ignored, since compacted entries are never looked up."""
        changes = self._of(group)
        if last >= (changes.added[-1].index if changes.added else self.stored_last(group)):
            changes.end = min(changes.end, first)
            changes.added = [entry for entry in changes.added if entry.index < first]

    def add_entries(self, group: int, entries: list[Entry]) -> None:
        """Record appended entries."""
        changes = self._of(group)
        changes.end = min(changes.end, entries[0].index)
        changes.added += entries

    def _of(self, group: int) -> _Changes:
        return self._changes.setdefault(group, _Changes(MAX_ID))
