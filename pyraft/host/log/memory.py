"""MemoryLog: a LogStore whose contents are lost when the process ends, for tests and caches.

It accepts and refuses the same writes as `pyraft.disk.sqlite`. To simulate a restart, call `reopen` and pass it to
a new host.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable
from dataclasses import replace

from pyraft import MemoryStorage
from pyraft.disk.identity import Identity
from pyraft.disk.transaction import CheckedStore, Contents, Transaction, restored
from raftpb import Entry, Snapshot


class _Log:
    """The entries and the snapshot of one group."""

    def __init__(self) -> None:
        self.entries: list[Entry] = []
        self.snapshot = Snapshot()

    def position(self, index: int) -> int:
        """Return the position in `entries` that log index `index` has, or would have."""
        return index - self.entries[0].index if self.entries else 0


class MemoryLog(CheckedStore):
    """A LogStore in memory."""

    def __init__(
        self, *, cluster: str, cluster_id: str, node: int, random: Callable[[int], int] = secrets.randbits
    ) -> None:
        """Create an empty store. The parameters are the same as for `open_sqlite`."""
        identity = replace(Identity.of_new_directory(cluster, cluster_id, node, random), incarnation=1)
        super().__init__(Contents(identity))
        self._logs: dict[int, _Log] = {}
        self._undo: list[Callable[[], None]] = []
        """The steps that roll back the current transaction, to be run in reverse order."""

    @property
    def place(self) -> str:
        """The text that identifies this log store in error messages, which is always `"memory"`."""
        return "memory"

    def reopen(self) -> None:
        """Open the log store again as if the node had restarted, even after an error or `close`.

        Everything that `commit` stored is kept, and the start count increases by 1.
        """
        while self._undo:
            self._undo.pop()()
        identity = self._contents.identity
        self._contents.identity = replace(identity, incarnation=identity.incarnation + 1)
        self._is_usable = True

    def maintain(self) -> None:
        """Do nothing, because a log in memory needs no housekeeping."""
        self._check_usable()

    def close(self) -> None:
        """Close the log store. It keeps its contents, but refuses writes until you call `reopen`."""
        self._is_usable = False

    # -- entries and snapshots

    def term_at(self, group: int, index: int) -> int | None:
        """Return the term of the group's log entry at `index`, or `None` if there is no such entry."""
        log = self._log(group)
        position = log.position(index)
        return log.entries[position].term if 0 <= position < len(log.entries) else None

    def delete_entries(self, group: int, first: int, last: int) -> None:
        """Delete the group's log entries from index `first` to index `last`, inclusive."""
        log = self._log(group)
        begin = max(0, log.position(first))
        deleted = log.entries[begin : max(0, log.position(last) + 1)]
        del log.entries[begin : begin + len(deleted)]
        self._undo.append(lambda: log.entries.__setitem__(slice(begin, begin), deleted))

    def add_entries(self, group: int, entries: list[Entry]) -> None:
        """Append `entries` to the group's log."""
        log = self._log(group)
        length = len(log.entries)
        log.entries.extend(entries)
        self._undo.append(lambda: log.entries.__delitem__(slice(length, None)))

    def put_snapshot(self, group: int, snapshot: Snapshot) -> None:
        """Store `snapshot` for the group, replacing the previous snapshot."""
        log = self._log(group)
        before = log.snapshot
        log.snapshot = snapshot
        self._undo.append(lambda: setattr(log, "snapshot", before))

    def delete_snapshot(self, group: int) -> None:
        """Delete the snapshot that is stored for the group."""
        self.put_snapshot(group, Snapshot())

    # -- transactions

    def _begin(self, sync: bool) -> Transaction:
        return Transaction(self._contents, self)

    def _commit(self, transaction: Transaction, sync: bool) -> None:
        self._undo.clear()
        for record in transaction.groups.values():
            if record.is_destroyed:
                self._logs.pop(record.group, None)

    def _read(self, group: int) -> MemoryStorage:
        log = self._log(group)
        return restored(self._contents.logs[group], log.snapshot, log.entries)

    def _log(self, group: int) -> _Log:
        return self._logs.setdefault(group, _Log())
