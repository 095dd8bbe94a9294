"""One durable state machine, in each database: it adds numbers to names, and would show whatever is applied twice."""

from __future__ import annotations

import sqlite3
from pathlib import Path

from pyraft.host import Request, SqliteStateMachine
from pyraft.host.snapshots.saved import decode_saved, encode_host, encode_saved


def without_owner(saved: bytes) -> bytes:
    """Return what a state has saved as 0.2 writes it."""
    held = decode_saved(saved)
    host = encode_host(held.sessions_made, held.replies_crc, held.processes, held.clients)
    return encode_saved(held.index, held.members, host)


class Sums(SqliteStateMachine):
    schema = "CREATE TABLE IF NOT EXISTS sums (name TEXT PRIMARY KEY, sum INTEGER NOT NULL)"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.applied = 0

    def apply_request(self, connection: sqlite3.Connection, request: Request) -> bytes:
        self.applied += 1
        name, _, amount = request.data.decode().partition(" ")
        connection.execute(
            "INSERT INTO sums VALUES (?, ?) ON CONFLICT (name) DO UPDATE SET sum = sum + excluded.sum",
            (name, int(amount)),
        )
        return b"%d" % self.sum(name)

    def sum(self, name: str) -> int:
        row = self.connection.execute("SELECT sum FROM sums WHERE name = ?", (name,)).fetchone()
        return 0 if row is None else int(row[0])

    def forget(self) -> None:
        """Lose what was not saved, as a crash does."""
        sqlite3.Connection.execute(self.connection, "ROLLBACK")
        sqlite3.Connection.execute(self.connection, "BEGIN")


KINDS = {"sqlite": Sums}
Kind = type[Sums]

try:
    from pyraft.host.durable_rocksdb import Pairs, RocksStateMachine
except ModuleNotFoundError:  # the extra rocksdb is not installed
    pass
else:

    class RocksSums(RocksStateMachine):
        def __init__(self, directory: Path) -> None:
            super().__init__(directory)
            self.applied = 0

        def apply_request(self, pairs: Pairs, request: Request) -> bytes:
            self.applied += 1
            name, _, amount = request.data.partition(b" ")
            pairs.put(name, b"%d" % (int(pairs.get(name) or 0) + int(amount)))
            return pairs.get(name) or b""

        def sum(self, name: str) -> int:
            return int(self.pairs.get(name.encode()) or 0)

        def forget(self) -> None:
            """Lose what was not saved, as a crash does."""
            self.pairs._unsaved = {}

    KINDS["rocksdb"] = RocksSums  # type: ignore[assignment]
