"""RocksDatabase: the rows of a shard group in RocksDB (`durable.Database`). It needs the extra `rocksdb`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from pyraft.host import Request, SnapshotReader
from pyraft.host.durable_rocksdb import Pairs, RocksStateMachine

from . import snapshot
from .durable import Frozen


class RocksDatabase(RocksStateMachine):
    """The pairs of the library's state machine."""

    def apply_request(self, pairs: Pairs, request: Request) -> bytes:
        """Not used: a shard applies its requests itself, and catches no error of the database."""
        raise NotImplementedError

    def begin(self) -> None:
        """As in Database."""
        self.apply([])

    def get(self, key: bytes) -> bytes | None:
        """As in Table."""
        return self.pairs.get(key)

    def write(self, changes: Mapping[bytes, bytes | None]) -> None:
        """As in Table."""
        for key, value in changes.items():
            if value is None:
                self.pairs.delete(key)
            else:
                self.pairs.put(key, value)

    def items(self, first: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """As in Rows."""
        return self.pairs.items(first, end)

    def reusable_bytes(self) -> int:
        """As in Database. RocksDB writes no file twice."""
        return 0

    def freeze(self) -> Frozen:
        """As in Database."""
        return self.capture()

    def replace(self, reader: SnapshotReader, rows: snapshot.Pairs) -> None:
        """As in Database."""
        self.rebuild(reader, rows)
