"""`migrations` of a SqliteStateMachine go through the log, and a member without a state begins from a copy."""

import shutil
from contextlib import ExitStack, closing

import pytest
from code_blocks import code_of
from disk_setup import killed
from durable_sums import KINDS
from real_hosts import TICK, free_addresses, run
from sql_orders import Orders, variant

from pyraft.host import ChangeRefusedError, Host, HostOptions, NewerVersionError, Request, Versions, backup

LOUD = "ALTER TABLE orders ADD loud; UPDATE orders SET loud = upper(item);"


def upgrade(machine, to):
    return machine.apply([Request(1, 1, machine.versions.request(to))])[0]


def test_migrations_run_in_order_once_and_are_saved_with_the_requests(tmp_path):
    kind = variant(migrations={20_270_101: "UPDATE orders SET loud = loud || '!'", 2: f"BEGIN; {LOUD} COMMIT"})
    with closing(kind(tmp_path / "state")) as orders:
        orders.save(b"1")
        assert (orders.version, orders.versions.newest) == (1, 20_270_101)
        assert [upgrade(orders, to) for to in (20_270_101, 2, 20_270_101)] == [b""] * 3
        with closing(kind(killed(tmp_path / "state", tmp_path / "killed"))) as restarted:
            assert (restarted.version, restarted.column("SELECT count(*) FROM pragma_table_info('orders')")) == (1, [1])
        orders.save(b"2")
    with closing(kind(tmp_path / "state")) as orders:
        assert (orders.version, orders.column("SELECT loud FROM orders")) == (20_270_101, ["FIRST!"])
        orders.install()
        assert orders.version == 1


@pytest.mark.parametrize(
    ("step", "cause"),
    [
        ("SELECT * FROM missing", b"no such table"),
        ("INSERT INTO orders (item) VALUES ('first')", b"UNIQUE"),
        ("UPDATE orders SET loud = datetime('now')", b"non-deterministic use of datetime()"),
        ("UPDATE orders SET loud = random()", b"non-deterministic use of random()"),
        ("INSERT INTO notes VALUES ('missing')", b"FOREIGN KEY"),
        ("PRAGMA foreign_keys = OFF; DROP TABLE orders", b"would change the rows of notes"),
    ],
)
def test_failed_migration_is_undone_whole_and_the_state_goes_on_at_the_version_before(tmp_path, step, cause):
    notes = """
        PRAGMA foreign_keys = ON;
        CREATE TABLE notes (item REFERENCES orders ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED);
        INSERT INTO notes VALUES ('first');
    """
    steps = {2: LOUD, 3: f"BEGIN; UPDATE orders SET loud = 'undone'; COMMIT; {step}"}
    with closing(variant(schema=Orders.schema + notes, migrations=steps)(tmp_path)) as orders:
        reply = upgrade(orders, 3)
        assert b"version 3 has failed" in reply
        assert cause in reply
        assert [orders.version, *orders.column("PRAGMA user_version")] == [2, 2]
        assert orders.column("SELECT loud FROM orders JOIN notes USING (item)") == ["FIRST"]
        assert orders.run("DELETE FROM notes") == ""
        orders.save(b"1")


@pytest.mark.parametrize("where", ["schema", "a request"])
def test_migrations_go_on_from_the_user_version_that_the_state_has(tmp_path, where):
    pragma = "PRAGMA user_version = 3"
    kind = variant(schema=Orders.schema + pragma * (where == "schema"), migrations={3: "DELETE FROM orders", 4: LOUD})
    with closing(kind(tmp_path)) as orders:
        orders.run(pragma * (where == "a request"))
        upgrade(orders, 4)
        orders.save(b"1")
    with closing(kind(tmp_path)) as orders:
        assert (orders.version, orders.column("SELECT loud FROM orders")) == (4, ["FIRST"])


@pytest.mark.parametrize(
    "attributes",
    [
        *({"migrations": steps} for steps in ([LOUD], {1: LOUD}, {"2": LOUD}, {2**31: LOUD}, {2: print})),
        {"migrations": {2: LOUD}, "versions": Versions(2)},
    ],
)
def test_malformed_migrations_are_refused(tmp_path, attributes):
    with pytest.raises(TypeError, match="`migrations`"):
        variant(**attributes)(tmp_path)


class Nodes(ExitStack):
    """Real hosts with one group each. Node 1 is the founder."""

    def __init__(self, directory):
        super().__init__()
        self.directory = directory
        self.addresses = dict(enumerate(free_addresses(2), 1))
        self.hosts, self.machines = {}, {}

    async def start(self, id, kind):
        own = self.addresses[id]
        place = {"founders": {1: own}} if id == 1 else {"join": [self.addresses[1]], "advertise": own}
        options = HostOptions(cluster="c", node=id, data_dir=self.directory / f"data-{id}", tick_seconds=TICK, **place)
        self.machines[id] = self.enter_context(closing(kind(self.directory / f"state-{id}")))
        self.hosts[id] = await Host.open(options)
        return await self.hosts[id].open_group("main", self.machines[id])

    async def stop(self, *ids):
        for id in ids:
            await self.hosts.pop(id).close()
            self.machines[id].close()


def play(scenario, directory):
    async def closed():
        with Nodes(directory) as nodes:
            try:
                await scenario(nodes)
            finally:
                await nodes.stop(*nodes.hosts)

    run(closed(), seconds=40)


@pytest.mark.slow
def test_manuals_migration_takes_effect_with_the_upgrade(tmp_path):
    page, names = "docs/host/state-machines.md", {}
    exec(code_of(page, "migrated.py").replace("from cached import CachedUsernames", code_of(page, "cached.py")), names)

    async def scenario(nodes):
        group = await nodes.start(1, names["UniqueUsernames"])
        assert await group.propose(b"ada") == b"yours"
        await names["migrate"](group)
        nodes.machines[1].taken.clear()
        assert (await group.propose(b"ada"), group.version_status().current) == (b"refused", 2)

    play(scenario, tmp_path)


@pytest.mark.slow
def test_refused_upgrade_can_be_corrected_and_older_code_then_does_not_start(tmp_path):
    async def scenario(nodes):
        group = await nodes.start(1, variant(migrations={2: LOUD, 3: "DELETE FROM missing"}))
        with pytest.raises(ChangeRefusedError, match="version 3 has failed: no such table"):
            await group.upgrade()
        await nodes.stop(1)
        assert await (await nodes.start(1, variant(migrations={2: LOUD, 3: "DELETE FROM orders"}))).upgrade() == 3
        await nodes.stop(1)
        with pytest.raises(NewerVersionError):
            await nodes.start(1, variant(migrations={2: LOUD}))

    play(scenario, tmp_path)


@pytest.mark.slow
def test_backup_from_before_a_deploy_is_restored_with_its_rows_and_migrates(tmp_path):
    later = variant(schema=Orders.schema + "CREATE TABLE roles AS SELECT 'admin'", migrations={2: LOUD})

    async def scenario(nodes):
        group = await nodes.start(1, Orders)
        await group.propose(b"UPDATE orders SET item = 'kept'")
        await backup.save(group, tmp_path / "backup")
        await nodes.stop(1)
        for name in ("data-1", "state-1"):
            shutil.rmtree(tmp_path / name)
        backup.restore(tmp_path / "backup", tmp_path / "data-1", cluster="c", node=1, founders={1: nodes.addresses[1]})
        assert await (await nodes.start(1, later)).upgrade() == 2
        assert nodes.machines[1].column("SELECT loud FROM orders UNION SELECT * FROM roles") == ["KEPT", "admin"]

    play(scenario, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS.values(), ids=KINDS)
def test_lone_member_rebuilds_a_lost_state_from_its_log_but_one_of_several_gets_a_copy(tmp_path, kind):
    async def scenario(nodes):
        await (await nodes.start(1, kind)).propose(b"a 5")
        await nodes.stop(1)
        shutil.rmtree(tmp_path / "state-1")
        group = await nodes.start(1, kind)
        await group.read()
        assert (nodes.machines[1].sum("a"), nodes.machines[1].applied) == (5, 1)
        for life in range(2):
            joined = await nodes.start(2, kind)
            if life == 0:
                await group.change(add={2: nodes.addresses[2]})
            await joined.read()
            assert (nodes.machines[2].sum("a"), nodes.machines[2].applied) == (5, 0)
            await nodes.stop(2)
            shutil.rmtree(tmp_path / "state-2")

    play(scenario, tmp_path)
