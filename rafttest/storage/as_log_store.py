"""Adapts a `Storage` for the crash checks by presenting it as a log store with one group and no identity.

A `Storage` decides for itself how much to compact, so its model is never compacted, and `promises` compares the entries
that remain.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final

from pyraft import Ready, Storage
from pyraft.disk.identity import Identity
from pyraft.disk.interface import GroupRecord, LogStore, Record, Write
from rafttest.storage import tour
from rafttest.storage.edges import check_least_size, check_outside
from rafttest.storage.model import GroupState, ReadyWrite, StoreState
from rafttest.storage.moves import next_batch, next_write
from rafttest.storage.values import Draw
from rafttest.storage.written_storage import WrittenStorage

NO_IDENTITY: Final = Identity.of_new_directory("storage", "", 1, lambda bits: 1)
_GROUP: Final = GroupRecord(tour.GROUP, "storage", 1)


def open_as_log_store(open_store: Callable[[Path], object], directory: Path) -> LogStore:
    """Open the store in `directory`, and wrap it as a log store if it is a `WrittenStorage`."""
    opened: Any = open_store(directory)
    store: LogStore = opened if hasattr(opened, "commit") and hasattr(opened, "groups") else _OneGroup(opened)  # type: ignore[assignment]
    return store


def batch_for(store: object, state: StoreState, draw: Draw) -> list[Record]:
    """Return a random batch that is valid for `store`. For a `Storage`, the batch corresponds to a single call."""
    if not isinstance(store, _OneGroup):
        return next_batch(state, draw)
    log = state.groups.get(_GROUP.group, GroupState(_GROUP))
    write = next_write(log, draw)
    while is_compaction(write):
        write = next_write(log, draw)
    return [for_storage(write)] if state.groups else [_GROUP, for_storage(write)]


def tour_for(store: Any) -> Iterator[list[Record]]:
    """Yield the fixed batches of the `tour` module for a new `store`."""
    if not isinstance(store, _OneGroup):
        # Larger values are slow to record, and `check_log_store` already tests reopening with them.
        yield from tour.batches(store.identity.cluster_id, large=2**16 + 1)
        return
    first, *others = map(for_storage, tour.writes())
    yield [_GROUP, first]
    for write in others:
        yield [write]


def is_compaction(write: Write) -> bool:
    """Return whether `write` only compacts the log. A Storage has no call for that."""
    return write.snapshot is None and write.hard_state is None and not write.entries


def for_storage(write: Write) -> Write:
    """Convert `write` for a `Storage`: to a `ReadyWrite`, or to an unsynced write of an application snapshot."""
    if write.snapshot is not None and write.hard_state is None:
        return Write(write.group, snapshot=write.snapshot, sync=False)  # A crash may undo it.
    return ReadyWrite(write.group, write.entries, write.hard_state, write.snapshot, sync=write.sync)


class _OneGroup:
    identity = NO_IDENTITY
    nodes = ""

    def __init__(self, storage: WrittenStorage) -> None:
        self._storage = storage

    @property
    def groups(self) -> dict[int, GroupRecord]:
        is_new = self._storage.last_index() == 0 and self._storage.initial_state()[0].is_empty()
        return {} if is_new else {_GROUP.group: _GROUP}

    def load(self, group: int) -> Storage:
        check_outside(self._storage)
        check_least_size(self._storage)
        return self._storage

    def commit(self, records: Sequence[Record]) -> None:
        write = records[-1]
        assert isinstance(write, Write)
        if write.snapshot is not None and write.hard_state is None:
            metadata = write.snapshot.metadata
            self._storage.keep_snapshot(metadata.index, metadata.conf_state, write.snapshot.data)
        else:
            self._storage.save(Ready(None, write.hard_state, write.entries, write.snapshot, must_sync=write.sync))

    def maintain(self) -> None:
        pass

    def close(self) -> None:
        if hasattr(self._storage, "close"):
            self._storage.close()
