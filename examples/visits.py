"""A state machine with an `async def apply`, whose state is in an outside database that outlives the process.

python -m examples.visits

A restart repeats the requests since the last snapshot, so the database stores the index of the last request in the
same transaction as its changes. An index means nothing without its log, so the database also has a checksum of its
requests. The snapshot holds rows, not the database's file, so that a node can install it whatever its page size.

SQLite stands in for a database server here. To keep a state in SQLite itself, see durable_state.py.
"""

from __future__ import annotations

import asyncio
import json
import sqlite3
import tempfile
import zlib
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from pathlib import Path

from pyraft.host import Group, Host, HostOptions, Request

SCHEMA = """
    CREATE TABLE IF NOT EXISTS visits (page BLOB);
    CREATE TABLE IF NOT EXISTS applied AS SELECT 0 AS last_index, 0 AS checksum;
"""


def extend_checksum(checksum: int, requests: Sequence[Request]) -> int:
    """Return the checksum of the earlier requests and `requests`."""
    for request in requests:
        checksum = zlib.crc32(b"%d %b" % (request.index, request.data), checksum)
    return checksum


class Visits:
    """Stores a row for each visit of a page. An error of the database stops the node."""

    captures_in_thread = True  # copying the rows takes a while

    def __init__(self, path: Path | str) -> None:
        self.db = sqlite3.connect(path, check_same_thread=False)
        self.db.executescript(SCHEMA)
        self.log_checksum = 0  # of all requests in the log, also the skipped ones
        self.written = 0  # the database is known to have reached this index

    async def apply(self, requests: Sequence[Request]) -> list[bytes]:
        """Write the requests in another thread. The reply is constant, so a skipped request gets its first one."""
        await asyncio.to_thread(self.write, requests)
        self.log_checksum = extend_checksum(self.log_checksum, requests)
        return [b"counted"] * len(requests)

    def write(self, requests: Sequence[Request]) -> None:
        """Store the requests that the database does not have yet, in one transaction."""
        with self.db:
            self.lock()
            last_index, checksum = self.applied()
            if new := [request for request in requests if request.index > last_index]:
                self.store([request.data for request in new], new[-1].index, extend_checksum(checksum, new))
        self.written = requests[-1].index

    def lock(self) -> None:
        """Wait for an earlier attempt that is still committing. On a server, use `SELECT ... FOR UPDATE`."""
        self.db.execute("BEGIN IMMEDIATE")

    def applied(self) -> tuple[int, int]:
        """Return the stored index and checksum. Raises RuntimeError if the index has fallen, as after a failover."""
        last_index, checksum = self.db.execute("SELECT last_index, checksum FROM applied").fetchone()
        if last_index < self.written:
            raise RuntimeError("the database has lost commits; restart the node")
        return last_index, checksum

    def store(self, pages: Iterable[bytes], last_index: int, checksum: int) -> None:
        """Add rows, together with the index and the checksum of their last request."""
        self.db.executemany("INSERT INTO visits VALUES (?)", zip(pages))
        self.db.execute("UPDATE applied SET last_index = ?, checksum = ?", (last_index, checksum))

    def capture(self) -> Callable[[], bytes]:
        """Copy the rows for a snapshot."""
        pages = [page.hex() for (page,) in self.db.execute("SELECT page FROM visits")]
        state = [pages, *self.applied(), self.log_checksum]
        return lambda: json.dumps(state).encode()

    def install(self, data: bytes) -> None:
        """Overwrite the database with a snapshot."""
        pages, last_index, checksum, self.log_checksum = json.loads(data)
        with self.db:
            self.lock()
            self.db.execute("DELETE FROM visits")
            self.store(map(bytes.fromhex, pages), last_index, checksum)
        self.written = last_index

    async def check_history(self, group: Group) -> None:
        """Refuse a database of another log. Call this before the node serves, and again after a NotServedError."""
        await group.read()  # all committed requests have been applied or skipped
        _, checksum = self.applied()
        if checksum != self.log_checksum:
            raise RuntimeError("the database was filled from another data_dir's log")


async def live(directory: Path) -> int:
    """Start the node, count a visit, stop the node, and return the number of visits."""
    options = HostOptions(cluster="site", node=1, founders={1: "127.0.0.1:0"}, data_dir=directory / "data")
    visits = Visits(directory / "visits.db")
    with closing(visits.db):
        async with await Host.open(options) as host:
            group = await host.open_group("visits", visits)
            await visits.check_history(group)
            await group.propose(b"/home")
            return int(visits.db.execute("SELECT count(*) FROM visits").fetchone()[0])


async def main() -> None:
    """Count a visit in each of two runs of the same node. The second replays the first visit, and skips it."""
    with tempfile.TemporaryDirectory() as directory:
        print("first life: ", await live(Path(directory)))
        print("second life:", await live(Path(directory)))


if __name__ == "__main__":
    asyncio.run(main())
