"""Requests whose results 0.4 has settled: `sql_requests.py write|read FOLDER STATE` prints the tables as JSON.

With a new folder for the STATE, the whole log is applied again.
"""

import asyncio
import json
import sqlite3
import sys
from pathlib import Path

from pyraft.host import Host, HostOptions, SqliteStateMachine

REQUESTS = [
    "INSERT INTO words VALUES ('Tea'), ('tea'), ('milk')",
    "INSERT INTO notes VALUES ('counts', last_insert_rowid() || ' ' || changes() || ' ' || total_changes())",
    "PRAGMA case_sensitive_like = ON; "
    "INSERT INTO notes SELECT 'with the pragma', count(*) FROM words WHERE word LIKE 't%'",
    "INSERT INTO notes SELECT 'after the pragma', count(*) FROM words WHERE word LIKE 't%'",
    "CREATE TEMP TABLE scratch AS SELECT * FROM words; "
    "INSERT INTO notes SELECT 'with the table', count(*) FROM scratch",
    "INSERT INTO notes SELECT 'after the table', count(*) FROM scratch",
    "ATTACH ':memory:' AS other; INSERT INTO notes VALUES ('attached', 1)",
    "INSERT INTO notes VALUES ('undone', 1); INSERT INTO uses VALUES ('coffee')",
    "INSERT INTO uses VALUES ('juice'); INSERT INTO words VALUES ('juice')",
]


class Script(SqliteStateMachine):
    schema = """
        CREATE TABLE IF NOT EXISTS words (word TEXT PRIMARY KEY);
        CREATE TABLE IF NOT EXISTS uses (word TEXT REFERENCES words DEFERRABLE INITIALLY DEFERRED);
        CREATE TABLE IF NOT EXISTS notes (name TEXT, value);
    """

    def set_up_connection(self, connection):
        connection.execute("PRAGMA foreign_keys = ON")

    def apply_request(self, connection, request):
        try:
            for statement in request.data.decode().split("; "):
                connection.execute(statement)
        except sqlite3.OperationalError:
            connection.execute("INSERT INTO notes VALUES ('refused', ?)", (statement.split()[0],))
        return b""


async def main(mode, folder, state):
    options = HostOptions(
        cluster="sql", node=1, founders={1: "127.0.0.1:1"}, listen="127.0.0.1:0", data_dir=Path(folder, "data")
    )
    machine = Script(Path(folder, state))
    async with await Host.open(options) as host:
        group = await host.open_group("sql", machine)
        for request in REQUESTS if mode == "write" else ():
            await group.propose(request.encode())
        await group.read()
        rows = {name: machine.connection.execute(f"SELECT * FROM {name}").fetchall() for name in ("uses", "notes")}
    machine.close()
    print(json.dumps(rows))


asyncio.run(main(*sys.argv[1:]))
