"""Lets the crash explorer check a Storage: it is shown as a log store with one group and no identity.

How much a Storage compacts is its own affair, so its log is shown from the snapshot on.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from pyraft import NO_LIMIT, MemoryStorage, Ready
from pyraft.host.identity import Identity
from pyraft.host.log.interface import GroupRecord, LogStore, Record, Write
from rafttest.storage.model import GroupState, StoreState
from rafttest.storage.moves import Draw, next_batch, next_write
from rafttest.storage.written_storage import WrittenStorage

NO_IDENTITY: Final = Identity.of_new_directory("storage", "", 1, lambda bits: 1)
_GROUP: Final = GroupRecord(1, "storage", 1)


def open_as_log_store(open_store: Callable[[Path], object], directory: Path) -> LogStore:
    """Call `open_store`, which returns a log store or a WrittenStorage."""
    opened: Any = open_store(directory)
    store: LogStore = opened if hasattr(opened, "commit") and hasattr(opened, "groups") else _OneGroup(opened)  # type: ignore[assignment]
    return store


def batch_for(store: object, state: StoreState, draw: Draw) -> list[Record]:
    """Return a batch that `store` takes; for a Storage, what one call of it writes."""
    if not isinstance(store, _OneGroup):
        return next_batch(state, draw)
    log = state.groups.get(_GROUP.group, GroupState(_GROUP))
    write = next_write(log, draw)
    if write.snapshot is not None and write.hard_state is None:  # the application's own: a crash may undo it
        write = replace(write, compact_to=write.snapshot.metadata.index, sync=False)
    return [write] if state.groups else [_GROUP, write]


class _OneGroup:
    identity = NO_IDENTITY
    nodes = ""

    def __init__(self, storage: WrittenStorage) -> None:
        self._storage = storage

    @property
    def groups(self) -> dict[int, GroupRecord]:
        is_new = self._storage.last_index() == 0 and self._storage.initial_state()[0].is_empty()
        return {} if is_new else {_GROUP.group: _GROUP}

    def load(self, group: int) -> MemoryStorage:
        storage, log = self._storage, MemoryStorage()
        snapshot, first, last = storage.snapshot(), storage.first_index(), storage.last_index()
        if not snapshot.is_empty():
            log.apply_snapshot(snapshot)
        entries = storage.entries(first, last + 1, NO_LIMIT) if first <= last else []
        log.append([entry for entry in entries if entry.index > snapshot.metadata.index])
        log.set_hard_state(storage.initial_state()[0])
        return log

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
