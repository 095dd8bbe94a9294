"""SqliteStorage: a Storage that survives crashes. It writes to a file, and serves reads from memory."""

from __future__ import annotations

import math
import sqlite3
import weakref
from collections.abc import Sequence
from itertools import pairwise
from threading import Lock
from typing import Self

from pyraft import NO_LIMIT, LogWrite, MemoryStorage, MisuseError, Ready, SnapshotOutOfDateError, StorageError
from pyraft.host.base import forks
from pyraft.host.base.arguments import check_type
from pyraft.io.log_file import Bounds, LogFile
from pyraft.io.nodes import AnyNode, applied_of
from pyraft.user_input import StrPath, as_path
from raftpb import ConfState, Entry, HardState, Snapshot, SnapshotMetadata


class SqliteStorage:
    """The log of one node in an SQLite file; `":memory:"` keeps no file. A missing file is created unless `create` is
    false. Pass True only at the node's first start: a node that has lost its file must not run under its id again.

    The snapshot and the entries that are not compacted are in memory, too. So any thread may read, and no read waits
    for the disk. After a failed write every call raises StorageError, until the file is opened again.

    Raises StorageLockedError if the file is in use, StorageDamagedError if it has lost or changed data, and
    StorageError if it cannot be opened for another reason.
    """

    def __init__(self, path: StrPath, *, create: bool = True) -> None:
        self._path = as_path(path, "path")
        self._file = LogFile(self._path)
        self._writing = Lock()
        self._reading = Lock()
        """Guards what is in memory; never held while the disk works."""
        self._problem = ""
        """Why it cannot be used any more."""
        try:
            bounds, entries, self._hard_state, self._snapshot = self._file.open(create)
        except BaseException as error:
            self._file.close()
            if isinstance(error, OSError | sqlite3.Error):
                raise StorageError(f"cannot open {self._path}: {error}") from error
            raise
        self._log = _empty_log(bounds)
        self._log.append(entries)
        forks.own(self)
        weakref.finalize(self, self._file.close).atexit = False  # a forked child must not close it at its exit

    def close(self) -> None:
        """Close the file. May be repeated."""
        if not forks.is_inherited(self):
            with self._writing:
                self._problem = "it is closed"
                self._file.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    # -- written by the application

    def save(self, ready: Ready | LogWrite) -> None:
        """Write the snapshot, the entries and the hard state in one transaction, and sync it if `must_sync` is true.
        Call `finish` of a LogWrite afterwards.

        Raises StorageError if the write fails: stop the node. Raises ValueError if the entries leave a gap, and
        SnapshotOutOfDateError for an older snapshot; nothing is written then.
        """
        if not all(hasattr(ready, name) for name in ("snapshot", "entries", "hard_state")):
            raise TypeError(f"ready is {ready!r:.60}; expected a Ready or a LogWrite")
        snapshot, entries = ready.snapshot, list(ready.entries)
        self._check()
        with self._writing:
            bounds = self._bounds()
            if snapshot is not None:
                self._check_not_older(snapshot.metadata.index)
                bounds = Bounds(snapshot.metadata.index, snapshot.metadata.term, snapshot.metadata.index)
            elif not entries and ready.hard_state is None:
                return
            if entries:
                _check_entries(entries, max(bounds.compacted, self._snapshot.metadata.index), bounds.last)
                before = bounds.compacted_term if snapshot is not None else self.term(entries[0].index - 1)
                if any(a > b for a, b in pairwise([before, *(entry.term for entry in entries)])):
                    raise ValueError(f"the terms of the entries from {entries[0].index} on go down")
                bounds = bounds._replace(last=entries[-1].index)
            hard_state = self._write(bounds, entries, ready.hard_state, snapshot, getattr(ready, "must_sync", True))
            with self._reading:
                if snapshot is not None:
                    self._log, self._snapshot = _empty_log(bounds), snapshot
                self._log.append(entries)
                self._hard_state = hard_state

    def needs_snapshot(self, node: AnyNode, every: int = 10_000) -> bool:
        """Tell whether `node` has applied `every` entries since the last snapshot, or a membership change: a new member
        ignores a snapshot that does not list it. Call it where you may call `make_snapshot`.
        """
        _check_count("every", every)
        index, conf_state = applied_of(node)
        last = self.snapshot().metadata
        return index > last.index and (index - last.index >= every or _sets(conf_state) != _sets(last.conf_state))

    def make_snapshot(self, node: AnyNode, data: bytes, keep: int = 0) -> None:
        """Store `data`, your state with all that `node` has applied, and compact the log but for the last `keep`
        entries. The index and the configuration come from the node. Does nothing if nothing was applied since the last
        snapshot.

        Call it after `advance()`, or after `ReadyLoop.run()` with the DrivenNode. Raises MisuseError at other times,
        and what `keep_snapshot` raises.
        """
        index, conf_state = applied_of(node)
        if index > self.last_index():
            raise MisuseError(f"entry {index} is applied, but not in {self._path}; call save(ready) for every Ready")
        if index > self.snapshot().metadata.index:
            self.keep_snapshot(index, conf_state, data, keep)

    def keep_snapshot(self, index: int, conf_state: ConfState, data: bytes, keep: int = 0) -> None:
        """As `make_snapshot`, for a state that was encoded earlier or in another thread: `index` is its last applied
        entry, and `conf_state` the configuration at that index.

        Raises UnavailableError if `index` is beyond the log, SnapshotOutOfDateError if there is a newer snapshot, and
        StorageError if the write fails.
        """
        _check_count("index", index)
        _check_count("keep", keep)
        check_type("conf_state", conf_state, ConfState)
        if not isinstance(data, bytes | bytearray | memoryview):
            raise TypeError(f"data is a {type(data).__name__}; expected bytes")
        self._check()
        with self._writing:
            self._check_not_older(index)
            snapshot = Snapshot(bytes(data), SnapshotMetadata(conf_state, index, self.term(index)))
            before = self._bounds()
            upto = max(before.compacted, index - keep)
            hard_state = self._write(Bounds(upto, self.term(upto), before.last), [], None, snapshot, True)
            with self._reading:
                if upto > before.compacted:
                    self._log.create_snapshot(upto, conf_state, b"")
                    self._log.compact(upto)
                self._snapshot, self._hard_state = snapshot, hard_state

    def _write(
        self, bounds: Bounds, entries: list[Entry], hard_state: HardState | None, snapshot: Snapshot | None, sync: bool
    ) -> HardState:
        """Write to the file, and return the hard state that it has then."""
        state = self._hard_state if hard_state is None else hard_state
        covered = (self._snapshot if snapshot is None else snapshot).metadata.index
        if state.commit < covered and not state.is_empty():  # with asynchronous writes, applying may be ahead
            hard_state = state = HardState(state.term, state.vote, covered)
        try:
            self._file.write(bounds, entries, hard_state, snapshot, sync=sync)
        except BaseException as error:
            self._problem = f"a write has failed ({error!r}); stop the node, remove the cause, and start it again"
            if isinstance(error, OSError | sqlite3.Error):
                raise StorageError(f"{self._path} cannot be used: {self._problem}") from error
            raise
        return state

    def _bounds(self) -> Bounds:
        compacted = self.first_index() - 1
        return Bounds(compacted, self.term(compacted), self.last_index())

    def _check_not_older(self, index: int) -> None:
        if index < (stored := self._snapshot.metadata.index):
            raise SnapshotOutOfDateError(f"the snapshot at {index} is older than the stored one at {stored}")

    def _check(self) -> None:
        if forks.is_inherited(self):
            raise MisuseError(f"{self._path} cannot be used: {forks.INHERITED}")
        if self._problem:
            raise StorageError(f"{self._path} cannot be used: {self._problem}")

    # -- read by the core

    def initial_state(self) -> tuple[HardState, ConfState]:
        """The hard state last written, and the configuration of the snapshot."""
        self._check()
        with self._reading:
            return self._hard_state, self._snapshot.metadata.conf_state

    def entries(self, lo: int, hi: int, max_size: int, /) -> list[Entry]:
        """Entries [lo, hi), at least one, cut before `max_size` encoded bytes are exceeded."""
        self._check()
        with self._reading:
            return self._log.entries(lo, hi, math.floor(min(max_size, NO_LIMIT)))

    def term(self, index: int, /) -> int:
        """Term of the entry at `index`; also of the last one that was compacted."""
        self._check()
        with self._reading:
            return self._log.term(index)

    def first_index(self) -> int:
        """Index of the first entry that is not compacted."""
        self._check()
        with self._reading:
            return self._log.first_index()

    def last_index(self) -> int:
        """Index of the last entry, or of the snapshot; 0 for a new file."""
        self._check()
        with self._reading:
            return self._log.last_index()

    def snapshot(self) -> Snapshot:
        """The most recent snapshot; an empty one if there is none. Restore your state from it at the start."""
        self._check()
        with self._reading:
            return self._snapshot


def _empty_log(bounds: Bounds) -> MemoryStorage:
    log = MemoryStorage()
    if bounds.compacted:
        log.apply_snapshot(Snapshot(b"", SnapshotMetadata(ConfState(), bounds.compacted, bounds.compacted_term)))
    return log


def _check_entries(entries: Sequence[Entry], covered: int, last: int) -> None:
    first = entries[0].index
    if not covered < first <= last + 1 or any(entry.index != index for index, entry in enumerate(entries, first)):
        raise ValueError(
            f"expected consecutive entries that begin between {covered + 1} and {last + 1}, got {len(entries)} from "
            f"{first} to {entries[-1].index}; save every Ready, in order"
        )


def _check_count(name: str, value: int) -> None:
    check_type(name, value, int)
    if value < 0:
        raise ValueError(f"{name} is {value}; expected at least 0")


def _sets(state: ConfState) -> list[set[int]]:
    return [set(ids) for ids in (state.voters, state.learners, state.voters_outgoing, state.learners_next)]
