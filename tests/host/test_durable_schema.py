"""Opening a SqliteStateMachine changes nothing that it has: what `schema` and `set_up_connection` may do."""

import sqlite3
from contextlib import closing, suppress
from types import SimpleNamespace

import pytest
from disk_setup import killed
from sql_orders import Orders, variant

TABLE = "CREATE TABLE IF NOT EXISTS orders (item PRIMARY KEY);"


def contents(machine):
    """Return the state as SQL, without the host's table."""
    with closing(sqlite3.connect(machine.database_path())) as plain:
        version = plain.execute("PRAGMA user_version").fetchall()
        return [line for line in plain.iterdump() if "pyraft_saved" not in line] + version


def save_kept(kind, directory):
    with closing(kind(directory)) as orders:
        assert orders.run("DELETE FROM orders; INSERT INTO orders (item) VALUES ('kept')") == ""
        orders.save(b"1")
        return contents(orders)


def with_set_up(script, schema=""):
    return variant(schema=schema, set_up_connection=lambda _, connection: connection.executescript(script))


def forget_history(directory):
    """Leave the state as releases before 0.19 do."""
    with closing(sqlite3.connect(directory / "state-0.db")) as released, released:
        released.execute("DELETE FROM pyraft_saved WHERE id < 0")


def test_state_whose_creation_was_interrupted_can_give_space_back(tmp_path):
    (tmp_path / "state").mkdir()
    with closing(sqlite3.connect(tmp_path / "state" / "state-0.db")) as creating:
        creating.executescript("PRAGMA cache_size = 1; BEGIN; CREATE TABLE spilled AS SELECT zeroblob(100000)")
        left = killed(tmp_path / "state", tmp_path / "killed")
    assert (left / "state-0.db").stat().st_size > 0
    with closing(Orders(left)) as orders:
        assert orders.column("PRAGMA auto_vacuum") == [2]


WRITES = [
    "BEGIN; REPLACE INTO main.ORDERS VALUES ('seed;'); COMMIT; -- the end",
    "DELETE FROM orders; INSERT INTO orders VALUES ('seed')",
    "UPDATE orders SET item = 'reset'; PRAGMA foreign_keys = ON",
    "WITH one (n) AS (SELECT 1) INSERT OR IGNORE INTO orders SELECT n FROM one",
    "DROP TABLE orders; CREATE TABLE orders (item)",
    "CREATE TEMP TABLE a (a); CREATE TEMP TRIGGER t AFTER INSERT ON a BEGIN DELETE FROM orders; END;"
    "INSERT INTO a VALUES (1)",
]


@pytest.mark.parametrize("write", WRITES)
def test_statement_runs_once_although_deploys_remove_it_and_bring_it_back(tmp_path, write):
    saved = save_kept(variant(schema=TABLE + write), tmp_path)
    for schema in (TABLE + write, TABLE, "/* again */" + TABLE.lower().replace(" ", "\n") + write):
        with closing(variant(schema=schema)(tmp_path)) as restarted:
            assert contents(restarted) == saved
            restarted.save(b"2")


@pytest.mark.parametrize("create", ["CREATE TEMP TABLE rates", "ATTACH ':memory:' AS other; CREATE TABLE other.rates"])
def test_table_outside_the_state_is_filled_at_each_start_although_the_history_has_that_write(tmp_path, create):
    """Release 0.19 has noted every write of `schema`."""
    fill = " (rate); INSERT INTO rates VALUES (5);"
    save_kept(variant(schema=f"{TABLE} CREATE TABLE rates {fill} DROP TABLE rates"), tmp_path)
    with closing(variant(schema=TABLE + create + fill)(tmp_path)) as restarted:
        assert restarted.column("SELECT rate FROM rates") == [5]


def test_connection_that_has_built_the_state_stays_usable(tmp_path):
    given = []
    with closing(variant(set_up_connection=lambda _, connection: given.append(connection))(tmp_path)):
        assert given[0].execute("SELECT item FROM orders").fetchall() == [("first",)]


def test_subclass_keeps_the_obvious_private_names_for_its_own_ladder(tmp_path):
    kind = variant(_migrations=[TABLE], _load_version=lambda _, connection: 1)
    with closing(kind(tmp_path)) as orders:
        assert (orders._migrations, orders.run("DELETE FROM orders")) == ([TABLE], "")


def test_seed_is_not_repeated_after_a_kill_before_the_first_save(tmp_path):
    seeded = variant(schema="CREATE TABLE orders (item); INSERT INTO orders VALUES (1); INSERT INTO orders VALUES (1)")
    with closing(seeded(tmp_path / "state")), closing(seeded(killed(tmp_path / "state", tmp_path / "killed"))) as again:
        assert again.column() == [1, 1]


@pytest.mark.parametrize(
    "change",
    [
        *WRITES,
        "INSERT INTO orders VALUES ('kept')",
        "ALTER TABLE Orders ADD note",
        "CREATE UNIQUE INDEX one ON orders (length(item))",
        "CREATE TRIGGER t AFTER INSERT ON orders BEGIN SELECT 1; END",
        "CREATE TABLE counted AS SELECT count(*) FROM orders",
        "CREATE TABLE copy (note); INSERT INTO copy SELECT * FROM notes",
        "CREATE VIRTUAL TABLE words USING fts5(item, content=orders); INSERT INTO words (words) VALUES ('rebuild')",
        "CREATE TABLE orders (item, note)",
        "PRAGMA User_Version = 2",
    ],
)
def test_deploy_that_concerns_an_existing_table_is_refused_and_leaves_nothing(tmp_path, change):
    saved = save_kept(variant(schema=TABLE + "CREATE TABLE notes (note); INSERT INTO notes VALUES (1)"), tmp_path)
    harmless = "CREATE TABLE roles (name); BEGIN; INSERT INTO roles VALUES (1); COMMIT; PRAGMA synchronous = FULL;"
    for _ in range(2):
        with pytest.raises(sqlite3.OperationalError, match=r"new or edited statement.*`migrations`"):
            variant(schema=TABLE + harmless + change)(tmp_path)
    with closing(variant(schema=TABLE)(tmp_path)) as restarted:
        assert contents(restarted) == saved


def test_deploy_may_add_tables_with_rows_views_and_plain_indexes_and_its_pragmas_hold(tmp_path):
    more = """
        CREATE TABLE roles (id INTEGER PRIMARY KEY AUTOINCREMENT, name, item REFERENCES orders);
        PRAGMA synchronous = FULL; PRAGMA case_sensitive_like = ON;
        BEGIN; INSERT INTO roles (name) VALUES ('admin'); COMMIT;
        CREATE INDEX by_length ON orders (length(item));
        CREATE VIEW everything AS SELECT item FROM orders UNION SELECT name FROM roles;
        INSERT INTO report SELECT * FROM everything;
    """
    counted = Orders.schema + "CREATE TABLE counted (id INTEGER PRIMARY KEY AUTOINCREMENT);"
    save_kept(variant(schema=counted), tmp_path)
    for _ in range(2):
        with closing(variant(schema=counted + more)(tmp_path)) as orders:
            assert orders.column("SELECT * FROM report") == ["admin", "kept"]
            assert orders.column("PRAGMA synchronous") + orders.column("SELECT 'a' LIKE 'A'") == [2, 0]


def test_added_statements_without_effect_leave_no_trace_and_never_run_later(tmp_path):
    table = "CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY AUTOINCREMENT, item UNIQUE);"
    later = variant(schema=table.replace("item", "note, item") + "INSERT OR IGNORE INTO orders (item) VALUES ('kept')")
    save_kept(variant(schema=table), tmp_path)
    with closing(later(tmp_path)) as orders:
        orders.run("DELETE FROM orders; INSERT INTO orders (item) VALUES ('next')")
        orders.save(b"2")
    with closing(later(tmp_path)) as orders:
        assert orders.column("SELECT id || item FROM orders") == ["2next"]


def test_table_of_a_failed_start_gets_its_rows_at_the_next(tmp_path):
    roles = "CREATE TABLE IF NOT EXISTS roles (name); PRAGMA foreign_keys = ON; INSERT INTO roles VALUES ({})"
    save_kept(Orders, tmp_path)
    with pytest.raises(sqlite3.OperationalError, match="no such function"):
        variant(schema=roles.format("missing()"))(tmp_path)
    for _ in range(2):
        with closing(variant(schema=roles.format("'admin'"))(tmp_path)) as upgraded:
            assert upgraded.column("SELECT name FROM roles") == ["admin"]


def test_snapshot_of_the_older_code_gets_the_added_table_and_keeps_its_rows(tmp_path):
    save_kept(Orders, tmp_path / "old")
    data = (tmp_path / "old" / "state-0.db").read_bytes()
    snapshot = SimpleNamespace(names=["state.db"], saved=b"1", copy=lambda _, path: path.write_bytes(data))
    with closing(variant(schema=Orders.schema + "CREATE TABLE roles AS SELECT 'admin'")(tmp_path / "new")) as orders:
        orders.install_files(snapshot)
        assert orders.column() + orders.column("SELECT * FROM roles") == ["kept", "admin"]


def test_attached_database_gets_its_statements_at_each_start(tmp_path):
    attaching = variant(schema="ATTACH ':memory:' AS more; CREATE TABLE more.t (a); INSERT INTO t VALUES (random())")
    for _ in range(2):
        with closing(attaching(tmp_path)) as orders:
            assert orders.column("SELECT count(*) FROM t") == [1]
            orders.save(b"1")


def test_state_without_a_history_takes_the_schema_of_its_first_start(tmp_path):
    trigger = "DROP TRIGGER IF EXISTS t; CREATE TRIGGER t AFTER DELETE ON orders BEGIN SELECT 1; END;"
    schema = Orders.schema + trigger + "INSERT INTO orders VALUES (random()); CREATE TABLE copy AS SELECT * FROM orders"
    save_kept(variant(schema=Orders.schema + trigger), tmp_path)
    forget_history(tmp_path)
    with closing(variant(schema=schema)(tmp_path)) as orders:
        assert orders.column() == orders.column("SELECT * FROM copy") == ["kept"]
    with pytest.raises(sqlite3.OperationalError, match="new or edited statement"):
        variant(schema=schema.replace("first", "second"))(tmp_path)


@pytest.mark.parametrize("change", ["DROP TABLE IF EXISTS orders", "ALTER TABLE orders RENAME TO old"])
def test_state_without_a_history_keeps_its_tables(tmp_path, change):
    save_kept(Orders, tmp_path)
    forget_history(tmp_path)
    with pytest.raises(sqlite3.OperationalError, match=r"`migrations`.*IF NOT EXISTS: "):
        variant(schema=f"{change}; {TABLE}")(tmp_path)
    with closing(Orders(tmp_path)) as orders:
        assert orders.column() == ["kept"]


@pytest.mark.parametrize(
    "seed",
    [
        "CREATE TABLE t (a); INSERT INTO t VALUES (hex(randomblob(8)))",
        "CREATE TABLE t (a, b DEFAULT CURRENT_TIMESTAMP); INSERT INTO t (a) VALUES (1)",
        "CREATE TABLE t AS SELECT date('now')",
    ],
)
@pytest.mark.parametrize("kind", [lambda seed: variant(schema=seed), with_set_up], ids=["schema", "set-up"])
def test_seed_that_reads_the_clock_or_chance_is_refused_and_leaves_no_file(tmp_path, kind, seed):
    with pytest.raises(sqlite3.OperationalError, match="each member would begin with another value"):
        kind(seed)(tmp_path)
    assert list(tmp_path.glob("*.db*")) == []


def test_seed_may_compute_a_date_and_the_schema_may_then_be_untrusted(tmp_path):
    seed = "CREATE TABLE t (a, b AS (date(a))); INSERT INTO t VALUES (date('2020-01-31', '+1 day'));"
    with closing(variant(schema=seed + "PRAGMA trusted_schema=OFF")(tmp_path)) as orders:
        assert orders.column("SELECT b FROM t") == ["2020-02-01"]


def ladder(*steps):
    def set_up(_, connection):
        (version,) = connection.execute("PRAGMA user_version").fetchone()
        connection.execute("SAVEPOINT climbing")
        for number, step in list(enumerate(steps, 1))[version:]:
            connection.execute(step)
            connection.execute(f"PRAGMA user_version = {number}")
        connection.execute("RELEASE climbing")

    return variant(schema="", set_up_connection=set_up)


def test_set_up_connection_may_build_a_new_state_but_not_migrate_it(tmp_path):
    steps = ["CREATE TABLE orders (item)", "INSERT INTO orders VALUES ('seed')"]
    saved = save_kept(ladder(*steps), tmp_path)
    with pytest.raises(sqlite3.OperationalError, match=r"`migrations`.*ALTER TABLE orders ADD note"):
        ladder(*steps, "ALTER TABLE orders ADD note")(tmp_path)
    with closing(ladder(*steps)(tmp_path)) as orders, closing(orders.capture()):
        assert contents(orders) == saved


@pytest.mark.parametrize(
    "script",
    [
        "INSERT OR IGNORE INTO orders VALUES ('first')",
        "DROP VIEW IF EXISTS shown; CREATE VIEW shown AS SELECT * FROM orders",
    ],
)
def test_first_start_refuses_the_set_up_that_a_restart_would_and_schema_takes_its_statements(tmp_path, script):
    with pytest.raises(sqlite3.OperationalError, match="into `schema`"):
        with_set_up(TABLE + script)(tmp_path)
    assert list(tmp_path.glob("*.db*")) == []
    moved = variant(schema=TABLE + script)
    saved = save_kept(moved, tmp_path)
    with closing(moved(tmp_path)) as orders:
        assert contents(orders) == saved


def test_new_state_whose_set_up_raises_leaves_no_file(tmp_path):
    def set_up(_, connection):
        connection.execute("CREATE TABLE orders (item)")
        raise LookupError

    with pytest.raises(LookupError):
        variant(set_up_connection=set_up)(tmp_path)
    assert list(tmp_path.glob("*.db*")) == []


@pytest.mark.parametrize("change", [*WRITES, "PRAGMA user_version = 1", "CREATE INDEX i ON orders (length(item))"])
def test_set_up_connection_that_changes_a_state_is_refused_even_if_it_catches_the_error(tmp_path, change):
    def set_up(_, connection):
        with suppress(sqlite3.Error), connection:
            connection.executescript(change)

    saved = save_kept(Orders, tmp_path)
    with pytest.raises(sqlite3.OperationalError, match="outside apply_request"):
        variant(set_up_connection=set_up)(tmp_path)
    with closing(Orders(tmp_path)) as restarted:
        assert contents(restarted) == saved


def test_set_up_connection_may_repeat_what_has_no_effect_also_beside_unsaved_requests(tmp_path):
    def set_up(_, connection):
        connection.executescript(f"{TABLE} DROP TABLE IF EXISTS absent; CREATE TEMP TABLE opened AS SELECT time('now')")
        with suppress(sqlite3.OperationalError):
            connection.execute("ALTER TABLE orders ADD note")

    repeating = variant(schema="", set_up_connection=set_up)
    save_kept(repeating, tmp_path)
    with closing(repeating(tmp_path)) as orders:
        orders.run("DELETE FROM orders")
        with closing(orders.capture()) as captured, captured.reading() as connection:
            assert connection.execute("SELECT * FROM orders").fetchall() == [("kept", None)]


def test_sqlite_that_is_too_old_is_refused_before_anything_is_created(tmp_path, monkeypatch):
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 30, 1))
    with pytest.raises(RuntimeError, match=r"needs SQLite 3\.31"):
        Orders(tmp_path / "state")
    assert list(tmp_path.iterdir()) == []
