"""Real processes with a SqliteStateMachine keep equal replicas through deploys, kills and rollbacks under writes."""

import asyncio
import json
import shutil
import sqlite3
from contextlib import closing, suppress
from pathlib import Path

import pytest
from mixed_cluster import SECONDS, Nodes
from released_code import NEWEST, TODAY, V0_19, run
from sql_orders import variant

from pyraft.admin import AdminClient, UnavailableError
from pyraft.host import Client

pytestmark = [pytest.mark.long, pytest.mark.posix]

"""The only release that has a history of seeds alone, and the last in which a rebuild deletes rows."""
REBUILD = """
    CREATE TABLE new_users (id PRIMARY KEY, name NOT NULL); INSERT INTO new_users SELECT id, name FROM users;
    DROP TABLE users; ALTER TABLE new_users RENAME TO users;
"""
MIGRATIONS = [
    "ALTER TABLE orders ADD label; UPDATE orders SET label = upper(item)",
    f"CREATE TEMP TABLE kept AS SELECT * FROM orders; {REBUILD} INSERT INTO orders SELECT * FROM kept",
    "CREATE TABLE audit (id); CREATE TRIGGER note AFTER INSERT ON users BEGIN INSERT INTO audit VALUES (new.id); END",
    "DELETE FROM orders WHERE user % 2; CREATE UNIQUE INDEX one_each ON orders (item)",
]


class Shops(Nodes):
    def __init__(self, directory, size, spare=0):
        super().__init__(directory, size + spare)
        self.founders = self.founders[:size]
        self.admin = {id: f"127.0.0.1:{node.reserve_port()}" for id, node in self.nodes.items()}
        self.ports = {id: f"127.0.0.1:{node.port}" for id, node in self.nodes.items()}
        self.peers = {id: f"127.0.0.1:{node.peer_port}" for id, node in self.nodes.items()}
        self.migrations = []
        self.acknowledged = 0
        self.is_writing = True

    def arguments(self, id):
        own = [id, self.nodes[id].data, self.ports[id], self.admin[id], self.peers[id], json.dumps(self.migrations)]
        return [Path(__file__).parent / "programs" / "sql_node.py", *own, *map(self.peers.get, self.founders)]

    def client(self, *ids):
        return Client([self.ports[id] for id in ids], seconds=SECONDS)

    async def command(self, *arguments, code=0):
        return await asyncio.to_thread(run, TODAY, "-m", "pyraft", *arguments, "--admin", self.admin[1], code=code)

    async def write(self):
        async with self.client(*self.founders) as client:
            while self.is_writing:
                await client.propose(b"%d" % self.acknowledged)
                self.acknowledged += 1
                await asyncio.sleep(0.05)

    async def settle(self):
        """Wait for more writes, and until the nodes that run know of no problem."""
        goal = self.acknowledged + 4
        await self.until("writes", lambda: self.acknowledged >= goal)

        async def is_settled():
            async with AdminClient([self.admin[id] for id in self.running()]) as client:
                with suppress(UnavailableError):
                    return not (await client.status()).problems

        await self.until("a healthy cluster", is_settled)

    async def restart(self, id, version, how="kill", *, loses_state=False):
        await self.end(how, id)
        if loses_state:
            shutil.rmtree(self.nodes[id].data / "state")
        self.run(version, id)
        await self.settle()

    async def tables(self):
        """Return the tables, which must be equal on all members and have every acknowledged user."""
        dumps = []
        for id in self.running():
            async with AdminClient(self.admin[id]) as admin, self.client(id) as client:
                await admin.transfer(id)  # The leader answers the read.
                dumps.append(json.loads(await client.read()))
        assert all(dump == dumps[0] for dump in dumps)
        assert [row[0] for row in dumps[0]["users"][1:]] == list(range(self.acknowledged))
        assert dumps[0]["coupons"][1:] == []
        assert self.errors() == []
        return dumps[0]


def test_migrations_of_a_rolling_deploy_leave_equal_replicas_also_on_a_later_member(tmp_path):
    async def scenario():
        nodes.run(TODAY, 1, 2, 3)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(nodes.write())
            await nodes.settle()
            nodes.migrations = MIGRATIONS
            await nodes.restart(1, TODAY, "stop")
            await nodes.restart(2, TODAY)
            assert "have not announced" in await nodes.command("upgrade", code=1)
            await nodes.restart(3, TODAY)
            await nodes.command("upgrade")
            await nodes.restart(2, TODAY)
            nodes.run(TODAY, 4)
            await nodes.command("add", f"4={nodes.peers[4]}")
            await nodes.settle()
            nodes.is_writing = False
        tables = await nodes.tables()
        assert "NOT NULL" in tables["users"][0]
        assert [row[0] for row in tables["orders"][1:]] == list(range(0, nodes.acknowledged, 2))
        labelled = {user for user, _, label in tables["orders"][1:] if label}
        audited = {id for (id,) in tables["audit"][1:]}
        assert 0 <= max(labelled) < min(audited) <= max(labelled) + 2

    with Shops(tmp_path, 3, spare=1) as nodes:
        asyncio.run(scenario())


def test_states_of_the_release_roll_forward_back_and_forward_again_through_kills(tmp_path):
    async def scenario():
        nodes.run(NEWEST, 1, 2, 3)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(nodes.write())
            await nodes.settle()
            for id in (1, 2, 3):
                await nodes.restart(id, TODAY, loses_state=id == 2)
            await nodes.restart(1, NEWEST)
            await nodes.restart(3, NEWEST, loses_state=True)
            for id in (1, 3):
                await nodes.restart(id, TODAY)
            nodes.is_writing = False
        assert len((await nodes.tables())["orders"][1:]) == nodes.acknowledged

    with Shops(tmp_path, 3) as nodes:
        asyncio.run(scenario())


def test_node_that_replays_a_rebuild_which_has_deleted_rows_in_0_19_stops(tmp_path):
    async def scenario():
        nodes.run(V0_19, 1)
        async with nodes.client(1) as client:
            await client.propose(b"1")
            assert await client.propose(f"PRAGMA foreign_keys = OFF; {REBUILD}".encode()) == b"done"
        await nodes.end("stop", 1)

    with Shops(tmp_path, 1) as nodes:
        asyncio.run(scenario())
        shutil.rmtree(nodes.nodes[1].data / "state")
        assert "now give another state or other replies" in run(TODAY, *nodes.arguments(1), code=1)


TABLE = "CREATE TABLE IF NOT EXISTS orders (item PRIMARY KEY);"
SEED = "INSERT OR IGNORE INTO orders VALUES ('seed');"
SAVE_AND_DIE = """
import os, sys
from pyraft.host import Request, SqliteStateMachine

class Orders(SqliteStateMachine):
    schema = sys.argv[2]

    def set_up_connection(self, connection):
        connection.executescript(sys.argv[3])

    def apply_request(self, connection, request):
        connection.execute("UPDATE orders SET item = 'kept'")
        return b""

orders = Orders(sys.argv[1])
orders.apply([Request(1, 1, b"")])
orders.save(b"1")
os._exit(0)
"""


def test_history_of_0_19_tells_its_seed_from_an_edited_one_also_after_a_rollback(tmp_path):
    for _ in range(2):
        run(V0_19, "-c", SAVE_AND_DIE, tmp_path, TABLE + SEED, "")
        with pytest.raises(sqlite3.OperationalError, match="new or edited statement"):
            variant(schema=TABLE + SEED.replace("seed", "other"))(tmp_path)
        with closing(variant(schema=TABLE + SEED)(tmp_path)) as orders:
            assert orders.column() == ["kept"]


def test_seed_that_0_19_has_run_in_set_up_connection_is_refused_until_it_is_moved_into_schema(tmp_path):
    run(V0_19, "-c", SAVE_AND_DIE, tmp_path, "", TABLE + SEED)
    with pytest.raises(sqlite3.OperationalError, match="into `schema`"):
        variant(schema="", set_up_connection=lambda _, connection: connection.executescript(TABLE + SEED))(tmp_path)
    with closing(variant(schema=TABLE + SEED)(tmp_path)) as orders:
        assert orders.column() == ["kept"]
