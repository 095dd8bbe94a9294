"""A host with a shop in SQLite. A request is a customer's number or a script, and a read returns the whole database.

sql_node.py ID DIRECTORY CLIENT_PORT ADMIN_PORT OWN_ADDRESS MIGRATIONS FOUNDER...
"""

import asyncio
import json
import logging
import signal
import sqlite3
import sys
from contextlib import AsyncExitStack, closing
from pathlib import Path

from pyraft.admin import serve_admin
from pyraft.host import Host, HostOptions, SqliteStateMachine, serve_clients


class Shop(SqliteStateMachine):
    schema = """
        CREATE TABLE IF NOT EXISTS orders (user REFERENCES users ON DELETE CASCADE, item);
        CREATE TABLE IF NOT EXISTS coupons (code PRIMARY KEY);
        INSERT OR IGNORE INTO coupons VALUES ('welcome');
        DROP TRIGGER IF EXISTS redeem;
        CREATE TRIGGER redeem AFTER INSERT ON orders BEGIN DELETE FROM coupons; END;
    """

    def set_up_connection(self, connection):
        connection.execute("PRAGMA foreign_keys = ON")
        if connection.execute("PRAGMA user_version").fetchone() == (0,):
            connection.executescript("BEGIN; CREATE TABLE users (id PRIMARY KEY, name); PRAGMA user_version = 1; END")

    def apply_request(self, connection, request):
        if not request.data.isdigit():
            connection.executescript(request.data.decode())
            return b"done"
        number = int(request.data)
        connection.execute("INSERT INTO users (id, name) VALUES (?, ?)", (number, f"user {number % 3}"))
        try:
            connection.execute("INSERT INTO orders (user, item) VALUES (?, ?)", (number, f"tea {number // 2}"))
        except sqlite3.IntegrityError:
            return b"sold out"
        return b"done"

    def dump(self, _):
        tables = self.connection.execute("SELECT name, type, sql FROM sqlite_master WHERE name != 'pyraft_saved'")
        return json.dumps(
            {
                name: [sql, *(self.connection.execute(f"SELECT * FROM {name}") if kind == "table" else ())]
                for name, kind, sql in tables.fetchall()
            }
        ).encode()


async def main(id, directory, port, admin, own, migrations, *founders):
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, (stop := asyncio.Event()).set)
    Shop.migrations = dict(enumerate(json.loads(migrations), 2))
    place = {"founders": dict(enumerate(founders, 1))} if own in founders else {"join": founders, "advertise": own}
    options = HostOptions(cluster="c", node=int(id), data_dir=Path(directory, "data"), client_address=port, **place)
    with closing(Shop(Path(directory, "state"))) as shop:
        async with await Host.open(options) as host, AsyncExitStack() as ports:
            group = await host.open_group("shop", shop)
            await ports.enter_async_context(await serve_clients(group, port, query=shop.dump))
            await ports.enter_async_context(await serve_admin(host, admin))
            await asyncio.wait([asyncio.create_task(stop.wait()), host.failure], return_when=asyncio.FIRST_COMPLETED)
            if host.failure.done():
                raise host.failure.result()


logging.basicConfig(format="%(asctime)s %(levelname)s %(name)s: %(message)s")
asyncio.run(main(*sys.argv[1:]))
