"""SegmentBatch: the entries and snapshots of a transaction, until they are written."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from pyraft.disk.transaction import LogSummary
from pyraft.host.log import records
from pyraft.host.log.pending import PendingRows
from pyraft.host.log.segments import frames
from pyraft.host.log.segments.frames import Item
from pyraft.host.log.segments.locations import Locations
from raftpb import Entry, Snapshot


class SegmentBatch(PendingRows):
    """Buffers a transaction's entries and snapshots (`pyraft.disk.transaction`).

    Deletions need no record of their own: the log's index bounds, which are written too, imply them.
    """

    def __init__(self, locations: Locations) -> None:
        """Start an empty batch on top of the stored entries in `locations`."""
        super().__init__()
        self._locations = locations
        self._added: list[tuple[int, list[Entry] | Snapshot]] = []

    def stored_term(self, group: int, index: int) -> int | None:
        """Return the term of a stored entry; None if there is no such entry."""
        here = self._locations.groups.get(group)
        return None if here is None else here.term_at(index)

    def stored_last(self, group: int) -> int:
        """Return the index of the last stored entry; 0 if there is none."""
        here = self._locations.groups.get(group)
        return here.firsts[-1] + here.counts[-1] - 1 if here is not None and here.firsts else 0

    def add_entries(self, group: int, entries: list[Entry]) -> None:
        """Add `entries` to the batch."""
        super().add_entries(group, entries)
        self._added.append((group, entries))

    def put_snapshot(self, group: int, snapshot: Snapshot) -> None:
        """Add the group's new snapshot to the batch."""
        self._added.append((group, snapshot))

    def delete_snapshot(self, group: int) -> None:
        """Do nothing: a snapshot is dropped when its group is destroyed."""

    def items(self, before: Mapping[int, LogSummary], after: Mapping[int, LogSummary]) -> Iterator[Item]:
        """Yield the items to write: the added entries and snapshots, and each log summary in `after` that the entries
        do not already imply. Destroyed groups are skipped.
        """
        complete = set()
        for group, added in self._added:
            if group not in after:
                continue
            if isinstance(added, Snapshot):
                complete.discard(group)
                yield frames.SNAPSHOT, group, records.encode_snapshot(added)
                continue
            complete.add(group)
            for content in frames.encode_entries(added, after[group].commit):
                yield frames.ENTRIES, group, content
        for group, log in after.items():
            old = before.get(group)
            if old is None or group not in complete or old.promises() != log.promises():
                yield frames.NUMBERS, group, records.encode_numbers(log)
