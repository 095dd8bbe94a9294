"""DurableShard: the state machine of a shard group whose records are in a database.

    slot | generation | key      a record (`stored_records`)
    ff fd | slot | generation    rows with this prefix are still to be deleted
    ff fe                        the protocol version
    ff ff | slot                 status | epoch | peer | generation, count, size and sums of the records

A dropped slot is empty immediately, because it gets a new prefix. Later requests delete its old rows a bounded amount
at a time, so no request takes long.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from struct import Struct
from typing import Final, Protocol

from pyraft.host import Request, SnapshotReader, SnapshotWriter

from ..levels import LEVELS
from ..slots import slot_of
from .commands import Operation, Order
from .machine import BaseShard
from .slot import Slot, SlotStatus
from .snapshot import Head, Pairs, decode_snapshot, encode_snapshot
from .stored_records import StoredRecords
from .table import CachedTable, Rows, Table, after

_FILE: Final = "state"
"""The snapshot's file name, the same one that the host uses for an in-memory state machine."""
_DISCARDED: Final = b"\xff\xfd"
_LEVEL: Final = b"\xff\xfe"
_SLOTS: Final = b"\xff\xff"
_SLOT: Final = Struct(">BQQ")
_SWEEP_BYTES: Final = 2 << 20
_ROW_BYTES: Final = 512
"""Overhead charged per row against `_SWEEP_BYTES`, the bytes of rows deleted per batch of requests."""


class Frozen(Protocol):
    """A point-in-time view of the saved rows."""

    def reading(self) -> AbstractContextManager[Rows]:
        """Open the rows for reading, in another thread."""
        ...

    def close(self) -> None:
        """Release the view."""
        ...


class Database(Table, Protocol):
    """One of the library's durable state machines, used as a table. The host calls `saved`, `save` and `sync`."""

    def begin(self) -> None:
        """Prepare for the writes of a batch of requests, which the next `save` commits."""
        ...

    def freeze(self) -> Frozen:
        """Return a point-in-time view of the last saved state."""
        ...

    def replace(self, reader: SnapshotReader, rows: Pairs) -> None:
        """Atomically replace all rows with `rows` from the snapshot `reader`. If `rows` raises, nothing changes."""
        ...

    def saved(self) -> bytes:
        """Return the host's metadata from the last save."""
        ...

    def save(self, saved: bytes) -> None:
        """Commit the applied changes atomically with the host's metadata `saved`."""
        ...

    def sync(self) -> None:
        """Sync all commits to disk."""
        ...

    def reclaim_space(self) -> bool:
        """Return some unused space to the file system; return True if more may remain."""
        ...

    def reusable_bytes(self) -> int:
        """Return the free bytes inside the database files that new rows can reuse."""
        ...

    def close(self) -> None:
        """Close the files."""
        ...


class DurableShard(BaseShard):
    """A shard group that keeps its records in `database`. Close it after its group."""

    def __init__(self, database: Database) -> None:
        super().__init__()
        self._database = database
        self._changed: set[int] = set()
        """Slots that the current batch of requests may have changed."""
        self._discarded: dict[bytes, bytes] = {}
        """Maps each row prefix awaiting deletion to the key at which deletion resumes."""
        self._stored_protocol_version = 1
        self._load()

    def _load(self) -> None:
        database, slots = self._database, dict[int, Slot]()
        self._table = CachedTable(database)
        for key, row in database.items(_SLOTS, _SLOTS + _SLOTS):
            number, (status, epoch, peer) = int.from_bytes(key[len(_SLOTS) :]), _SLOT.unpack_from(row)
            slots[number] = Slot(SlotStatus(status), epoch, peer, self._records(number, row[_SLOT.size :]))
        prefixes = [key[len(_DISCARDED) :] for key, _ in database.items(_DISCARDED, after(_DISCARDED))]
        self._discarded = {prefix: prefix for prefix in prefixes}
        self._stored_protocol_version = LEVELS.check(int(database.get(_LEVEL) or b"1"), "a state of")
        self._take(self._stored_protocol_version, slots)

    def _records(self, number: int, figures: bytes = b"") -> StoredRecords:
        return StoredRecords(self._table, self._discard, number, figures)

    def _new_slot(self, number: int) -> Slot:
        return Slot(records=self._records(number))

    @property
    def has_discarded(self) -> bool:
        """True if rows of dropped slots are left. Each batch of requests deletes some."""
        return bool(self._discarded)

    # -- requests

    def apply(self, requests: Sequence[Request]) -> list[bytes]:
        """Apply commands and return an encoded `Reply` for each."""
        self._database.begin()
        replies = super().apply(requests)
        self._end_batch()
        return replies

    def _operate(self, operation: Operation) -> bytes:
        number = slot_of(operation.key)
        if number in self._slots:
            self._changed.add(number)
        return super()._operate(operation)

    def _obey(self, order: Order) -> bytes:
        self._changed.add(order.slot)
        return super()._obey(order)

    def _end_batch(self) -> None:
        for number in self._changed:
            self._table.put(*_slot_row(number, self._slots[number]))
        self._changed.clear()
        if self.version != self._stored_protocol_version:
            self._table.put(_LEVEL, b"%d" % self.version)
            self._stored_protocol_version = self.version
        self._sweep()
        self._table.flush()

    def _discard(self, prefix: bytes) -> None:
        self._table.put(_DISCARDED + prefix, b"")
        self._discarded[prefix] = prefix

    def _sweep(self) -> None:
        """Delete some rows of dropped slots."""
        left = _SWEEP_BYTES
        while self._discarded and left > 0:
            prefix, first = next(iter(self._discarded.items()))
            keys = []
            for key, value in self._table.items(first, after(prefix)):
                keys.append(key)
                left -= len(key) + len(value) + _ROW_BYTES
                if left <= 0:
                    self._discarded[prefix] = key
                    break
            else:
                keys.append(_DISCARDED + prefix)
                del self._discarded[prefix]
            for key in keys:
                self._table.put(key, None)

    # -- the disk

    def saved(self) -> bytes:
        """Return the host's metadata from the last save."""
        return self._database.saved()

    def save(self, saved: bytes) -> None:
        """Commit the applied changes atomically with the host's metadata `saved`."""
        self._database.save(saved)

    def sync(self) -> None:
        """Sync all commits to disk."""
        self._database.sync()

    def reclaim_space(self) -> bool:
        """Return some unused space to the file system; return True if more may remain."""
        return self._database.reclaim_space()

    def reusable_bytes(self) -> int:
        """Return the free bytes inside the database files that new rows can reuse."""
        return self._database.reusable_bytes()

    def close(self) -> None:
        """Close the files."""
        self._database.close()

    # -- snapshots

    def capture(self) -> _Capture:
        """Capture the last saved state for a snapshot."""
        heads = [(Head.of(number, slot), _stored(slot).prefix) for number, slot in sorted(self._slots.items())]
        return _Capture(self._database.freeze(), self.version, heads)

    def install_files(self, reader: SnapshotReader) -> None:
        """Replace the state with the snapshot in `reader`."""
        if reader.names != [_FILE]:
            raise ValueError(f"expected a snapshot of a shard, got the files {reader.names[:5]}")
        with reader.open(_FILE) as file:
            self._database.replace(reader, self._rows(*decode_snapshot(file)))
        self._load()

    def _rows(self, level: int, slots: Iterable[tuple[int, Slot, Pairs]]) -> Iterator[tuple[bytes, bytes]]:
        """Yield the database rows for a decoded snapshot."""
        for number, slot, pairs in slots:
            slot.records = records = self._records(number)
            for key, value in pairs:
                records.note(key, value, 1)
                yield records.prefix + key, value
            yield _slot_row(number, slot)
        yield _LEVEL, b"%d" % level


class _Capture:
    """A point-in-time capture of all slots: frozen rows, plus each slot's header and row prefix."""

    def __init__(self, rows: Frozen, level: int, heads: list[tuple[Head, bytes]]) -> None:
        self._rows = rows
        self._level = level
        self._heads = heads

    def write(self, writer: SnapshotWriter) -> None:
        with self._rows.reading() as table, writer.open(_FILE) as file:
            slots = ((head, _without(prefix, table.items(prefix, after(prefix)))) for head, prefix in self._heads)
            for piece in encode_snapshot(self._level, slots):
                file.write(piece)

    def close(self) -> None:
        self._rows.close()


def _without(prefix: bytes, rows: Pairs) -> Pairs:
    return ((key[len(prefix) :], value) for key, value in rows)


def _stored(slot: Slot) -> StoredRecords:
    assert isinstance(slot.records, StoredRecords)
    return slot.records


def _slot_row(number: int, slot: Slot) -> tuple[bytes, bytes]:
    return _SLOTS + number.to_bytes(2), _SLOT.pack(slot.status, slot.epoch, slot.peer) + _stored(slot).figures()
