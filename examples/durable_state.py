"""A state machine that keeps its state in SQLite: it needs no replay at startup, and only the disk limits its size.

python -m examples.durable_state
"""

from __future__ import annotations

import asyncio
import sqlite3
import tempfile
from pathlib import Path

from pyraft.host import Host, HostOptions, Request, SqliteStateMachine


class Accounts(SqliteStateMachine):
    """Moves money between accounts. A request is `FROM TO AMOUNT`; the bank's own account may be below zero."""

    schema = "CREATE TABLE IF NOT EXISTS accounts (name TEXT PRIMARY KEY, amount INTEGER NOT NULL)"
    applied = 0

    def apply_request(self, connection: sqlite3.Connection, request: Request) -> bytes:
        """Transfer the amount if the source account has enough money."""
        self.applied += 1
        words = request.data.decode(errors="replace").split()
        if len(words) != 3 or not words[2].isdecimal() or len(words[2]) > 12:
            return b"expected FROM TO AMOUNT"
        source, target, amount = words[0], words[1], int(words[2])
        if source != "bank" and self.amount(source) < amount:
            return b"too little is there"
        for name, change in ((source, -amount), (target, amount)):
            connection.execute(
                "INSERT INTO accounts VALUES (?, ?) ON CONFLICT (name) DO UPDATE SET amount = amount + excluded.amount",
                (name, change),
            )
        return b"moved"

    def amount(self, name: str) -> int:
        """Return the balance of an account."""
        row = self.connection.execute("SELECT amount FROM accounts WHERE name = ?", (name,)).fetchone()
        return 0 if row is None else int(row[0])


async def live(directory: Path, request: bytes) -> str:
    """Start the node, propose `request`, stop the node, and return a summary of the result."""
    accounts = Accounts(directory / "accounts")
    options = HostOptions(
        cluster="bank", node=1, founders={1: "127.0.0.1:1"}, listen="127.0.0.1:0", data_dir=directory / "data"
    )
    async with await Host.open(options) as host:
        group = await host.open_group("accounts", accounts)
        replayed = accounts.applied
        reply = await group.propose(request)
        text = f"{reply.decode()}; anna has {accounts.amount('anna')}; {replayed} requests were replayed"
    accounts.close()
    return text


async def main() -> None:
    """Transfer money in two consecutive runs of the same node."""
    with tempfile.TemporaryDirectory() as directory:
        print("first life: ", await live(Path(directory), b"bank anna 100"))
        print("second life:", await live(Path(directory), b"anna ben 30"))


if __name__ == "__main__":
    asyncio.run(main())
