"""Checks log matching and the durability of committed entries, across the disks of all nodes."""

from __future__ import annotations

from collections.abc import Sequence

from pyraft.disk.interface import Record, Write
from raftpb import Entry
from rafttest.host_sim.checker.history import Report


class _Mirror:
    """The checker's copy of one log on one disk: entry terms by index."""

    def __init__(self) -> None:
        self.terms: dict[int, int] = {}
        self.commit = 0
        self.last = 0


class Logs:
    """The logs of all members of all groups."""

    def __init__(self, report: Report) -> None:
        self.committed: dict[tuple[int, int], int] = {}
        """The term of each committed entry, by group and index."""
        self._entries: dict[tuple[int, int, int], tuple[Entry, int | None]] = {}
        """Every entry ever written, keyed by (group, index, term), with the term of the preceding entry."""
        self._mirrors: dict[tuple[int, int], _Mirror] = {}
        self._report = report

    def forget(self, node: int) -> None:
        """Drop the copies of `node`'s logs, because its disk was wiped, replaced, or rolled back by a power loss."""
        for key in [key for key in self._mirrors if key[0] == node]:
            del self._mirrors[key]

    def write(self, node: int, records: Sequence[Record]) -> None:
        """Check and record the log `records` that `node` has written."""
        for record in records:
            if isinstance(record, Write):
                mirror = self._mirrors.setdefault((node, record.group), _Mirror())
                self._write(node, record, mirror)

    def _write(self, node: int, write: Write, mirror: _Mirror) -> None:
        group = write.group
        if write.snapshot is not None:
            index, term = write.snapshot.metadata.index, write.snapshot.metadata.term
            if mirror.terms.get(index) != term:
                mirror.terms = {index: term}
                mirror.last = index
            mirror.commit = max(mirror.commit, index)
            self._commit(node, group, index, term)
        for entry in write.entries:
            self._add(node, group, entry, mirror)
        if write.hard_state is not None and write.hard_state.commit > mirror.commit:
            for index in range(mirror.commit + 1, write.hard_state.commit + 1):
                self._commit(node, group, index, mirror.terms[index])
            mirror.commit = write.hard_state.commit

    def _add(self, node: int, group: int, entry: Entry, mirror: _Mirror) -> None:
        for index in range(entry.index, mirror.last + 1):
            mirror.terms.pop(index, None)
        mirror.terms[entry.index] = entry.term
        mirror.last = entry.index
        before = mirror.terms.get(entry.index - 1)
        key = (group, entry.index, entry.term)
        known = self._entries.get(key)
        if known is None:
            self._entries[key] = (entry, before)
        elif known[0] != entry or (None not in (before, known[1]) and before != known[1]):
            self._report("S6", f"node {node} has {entry} after term {before}; another has {known[0]} after {known[1]}")

    def _commit(self, node: int, group: int, index: int, term: int) -> None:
        known = self.committed.setdefault((group, index), term)
        if known != term:
            self._report("S11", f"node {node} has committed index {index} of term {term}; it was of term {known}")
