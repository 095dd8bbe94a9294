"""SegmentBatch: the entries and snapshots of a transaction, until they are written."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from pyraft.host.log import records
from pyraft.host.log.pending import PendingRows
from pyraft.host.log.segments import frames
from pyraft.host.log.segments.frames import Item
from pyraft.host.log.segments.locations import Locations
from pyraft.host.log.transaction import LogSummary
from raftpb import Entry, Snapshot


class SegmentBatch(PendingRows):
    """The rows of a transaction (`pyraft.host.log.transaction`). What is deleted is forgotten by the numbers of the
    log, which are written as well.
    """

    def __init__(self, locations: Locations) -> None:
        """Begin with what the store holds."""
        super().__init__()
        self._locations = locations
        self._added: list[tuple[int, list[Entry] | Snapshot]] = []

    def stored_term(self, group: int, index: int) -> int | None:
        """As in PendingRows."""
        here = self._locations.groups.get(group)
        return None if here is None else here.term_at(index)

    def stored_last(self, group: int) -> int:
        """As in PendingRows."""
        here = self._locations.groups.get(group)
        return here.firsts[-1] + here.counts[-1] - 1 if here is not None and here.firsts else 0

    def add_entries(self, group: int, entries: list[Entry]) -> None:
        """As in Rows."""
        super().add_entries(group, entries)
        self._added.append((group, entries))

    def put_snapshot(self, group: int, snapshot: Snapshot) -> None:
        """As in Rows."""
        self._added.append((group, snapshot))

    def delete_snapshot(self, group: int) -> None:
        """As in Rows: it goes with its group."""

    def items(self, before: Mapping[int, LogSummary], after: Mapping[int, LogSummary]) -> Iterator[Item]:
        """Yield what is to be written: what was added, and the numbers of the logs that are new `after` it, unless the
        entries say enough. Nothing of a group that was destroyed.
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
