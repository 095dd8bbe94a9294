"""RocksDatabase: the rows of a shard group in RocksDB (`durable.Database`). It needs the extra `rocksdb`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from pyraft.host import Request, SnapshotReader
from pyraft.host.durable_rocksdb import Pairs, RocksStateMachine

from . import snapshot
from .durable import Frozen


class RocksDatabase(RocksStateMachine):
    """Uses the key-value pairs of the library's RocksDB state machine as a table."""

    def apply_request(self, pairs: Pairs, request: Request) -> bytes:
        """Unused: the shard applies requests itself, and catches no database errors."""
        raise NotImplementedError

    def begin(self) -> None:
        """Apply an empty batch, which checks that the database is usable and that its files are in place."""
        self.apply([])

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None."""
        return self.pairs.get(key)

    def write(self, changes: Mapping[bytes, bytes | None]) -> None:
        """Write rows, deleting those whose value is None."""
        for key, value in changes.items():
            if value is None:
                self.pairs.delete(key)
            else:
                self.pairs.put(key, value)

    def items(self, first: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows with `first` <= key < `end`."""
        return self.pairs.items(first, end)

    def reusable_bytes(self) -> int:
        """Return 0, since RocksDB never reuses space within a file."""
        return 0

    def freeze(self) -> Frozen:
        """Return a point-in-time view of the last saved state."""
        return self.capture()

    def replace(self, reader: SnapshotReader, rows: snapshot.Pairs) -> None:
        """Replace all rows with those of a snapshot."""
        self.rebuild(reader, rows)
