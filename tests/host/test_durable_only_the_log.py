"""Only the log changes a SqliteStateMachine: what it refuses, and the ordinary SQL that must keep working."""

import re
import sqlite3
from contextlib import closing, nullcontext, suppress
from types import SimpleNamespace

import pytest
from disk_setup import killed

from pyraft.host import Request, SqliteStateMachine


class Orders(SqliteStateMachine):
    schema = """
        CREATE TABLE IF NOT EXISTS orders (item PRIMARY KEY);
        INSERT OR IGNORE INTO orders VALUES ('first');
        CREATE TEMP TABLE report (item);
    """

    def apply_request(self, connection, request):
        try:
            connection.executescript(request.data.decode())
        except sqlite3.Error as error:
            return str(error).encode()
        return b""

    def run(self, sql):
        return self.apply([Request(1, 1, sql.encode())])[0].decode()

    def install(self):
        self.rebuild(SimpleNamespace(saved=b"1"), lambda new: new.execute("INSERT INTO orders VALUES ('rebuilt')"))

    def column(self, sql="SELECT item FROM orders ORDER BY rowid"):
        return [value for (value,) in self.connection.execute(sql)]


def with_schema(schema):
    return type("Other", (Orders,), {"schema": schema})


@pytest.fixture
def orders(tmp_path):
    with closing(Orders(tmp_path / "state")) as machine:
        yield machine


BEFORE = {"new": lambda _: None, "in use": lambda orders: orders.run("SELECT 1"), "installed": Orders.install}


@pytest.mark.parametrize(
    ("sql", "function"),
    [
        ("SELECT RANDOM ()", "random"),
        ("SELECT hex(randomblob(8))", "randomblob"),
        ("SELECT CURRENT_DATE", "current_date"),
        ("SELECT date()", "date"),
        ("SELECT strftime('%s')", "strftime"),
        ("SELECT strftime('%s', 'N' || 'ow')", "strftime"),
        ("SELECT time(CAST('now' AS BLOB))", "time"),
        ("SELECT time('now' || char(0) || 'here')", "time"),
        ("SELECT datetime(0, 'unixepoch', 'LocalTime')", "datetime"),
        ("SELECT julianday('2020-01-01', 'utc')", "julianday"),
        ("CREATE TABLE t (a, b DEFAULT CURRENT_TIMESTAMP); INSERT INTO t (a) VALUES (1)", "current_timestamp"),
        ("CREATE TABLE t (a CHECK (a IS date(a))); INSERT INTO t VALUES (date('now'))", "date"),
        ("CREATE VIEW v AS SELECT date('now'); INSERT INTO orders SELECT * FROM v", "date"),
        ("CREATE TRIGGER t AFTER DELETE ON orders BEGIN SELECT time('now'); END; DELETE FROM orders", "time"),
    ],
)
@pytest.mark.parametrize("before", ["new", "installed"])
def test_request_that_depends_on_its_node_stops_it_although_the_error_is_caught(orders, before, sql, function):
    BEFORE[before](orders)
    with pytest.raises(RuntimeError, match=rf"a request calls {function}\(\)"):
        orders.run(sql)
    with pytest.raises(RuntimeError):
        orders.save(b"2")


@pytest.mark.parametrize(
    "value",
    [
        "date('2020-01-31', '+1 month', 'weekday 0')",
        "datetime(1580464800, 'unixepoch')",
        "strftime('now', '2020-01-01')",
        "julianday('2020-01-01T10:00:00+02:00')",
        "time(2458850.25)",
        "date('nowhere')",
        "date(NULL, 'localtime')",
        "strftime()",
        "coalesce((SELECT max(item) FROM orders), datetime('now'))",
        "CASE WHEN (SELECT count(*) FROM orders) THEN 1 ELSE date('now') || random() END",
        "random(1)",
        "timediff('2020-01-01', '2019-01-01')",
    ],
)
def test_deterministic_expression_has_the_result_or_error_of_plain_sqlite(orders, value):
    script = f"INSERT INTO orders VALUES (quote({value}) || '!')"
    with closing(sqlite3.connect(":memory:")) as plain:
        plain.executescript(Orders.schema)
        assert orders.run(script).encode() == orders.apply_request(plain, Request(1, 1, script.encode()))
        assert orders.column() == [item for (item,) in plain.execute("SELECT item FROM orders ORDER BY rowid")]


@pytest.mark.parametrize(
    "table",
    [
        "(day CHECK (day IS date(day)))",
        "(day, next AS (date(day, '+1 day')))",
        "(day); CREATE INDEX i ON t (date(day))",
    ],
)
@pytest.mark.parametrize(
    "insert",
    [
        lambda db: db.execute("INSERT INTO t (day) VALUES ('now')"),
        lambda db: db.execute("INSERT INTO t (day) VALUES (:day)", {"day": "now"}),
        lambda db: db.executemany("INSERT INTO t (day) VALUES (?), (?)", [("2020-01-01", "now")]),
    ],
)
def test_input_now_that_sqlite_itself_refuses_gets_its_error_and_stops_no_node(tmp_path, table, insert):
    class Days(Orders):
        schema = f"CREATE TABLE t {table}"

        def apply_request(self, connection, request):
            with pytest.raises(sqlite3.OperationalError, match="non-deterministic use") as caught:
                insert(connection)
            return str(caught.value).encode()

    with closing(Days(tmp_path)) as days, closing(sqlite3.connect(":memory:")) as plain:
        plain.executescript(Days.schema)
        assert [days.run(""), days.run("")] == [days.apply_request(plain, None).decode()] * 2
        days.save(b"1")


@pytest.mark.parametrize("count", [0, -1])
def test_applications_own_function_stays_also_after_a_snapshot(orders, count):
    orders.connection.create_function("RANDOM", count, lambda: 4)
    for _ in range(2):
        assert orders.run("INSERT INTO orders VALUES (random())") == ""
        assert orders.column()[-1] == 4
        orders.install()


def test_own_function_with_other_arguments_does_not_hide_the_built_in_one(orders):
    orders.connection.create_function("random", 1, lambda seed: seed)
    assert orders.run("SELECT random(7)") == ""
    with pytest.raises(RuntimeError, match="calls random"):
        orders.run("SELECT random()")


def test_untrusted_schema_can_still_use_dates(orders):
    orders.connection.execute("PRAGMA trusted_schema=OFF")
    assert orders.run("CREATE TABLE t (a, b AS (date(a))); INSERT INTO t VALUES ('2020-01-01 10:00')") == ""
    assert orders.column("SELECT b FROM t") == ["2020-01-01"]


NOT_UTF_8 = "CAST(x'ff' AS TEXT)"


def test_reader_of_a_date_that_is_not_utf_8_gets_the_way_out_and_the_state_goes_on(orders):
    orders.run("SELECT 1")
    with pytest.raises(sqlite3.OperationalError) as raised:
        orders.column(f"SELECT date({NOT_UTF_8})")
    assert "trusted_schema=OFF" in raised.value.__notes__[0]
    assert orders.run("SELECT 1") == ""


@pytest.mark.parametrize(
    "sql",
    [
        f"SELECT date({NOT_UTF_8})",
        "SELECT strftime(x'ff', 0) IS NULL",
        f"SELECT time(column1) FROM (VALUES ('10:00'), ('11:00'), ({NOT_UTF_8}))",
        f"CREATE TABLE t (a, b AS (date(a)) STORED); INSERT INTO t VALUES ({NOT_UTF_8})",
        "CREATE TRIGGER t AFTER INSERT ON orders BEGIN SELECT julianday(new.item); END;"
        f"INSERT INTO orders VALUES ({NOT_UTF_8})",
    ],
)
def test_request_with_a_date_that_is_not_utf_8_gets_sqlites_result_or_none_at_all(orders, tmp_path, sql):
    with pytest.raises(RuntimeError, match=r"not UTF-8.*trusted_schema=OFF"):
        orders.run(sql)

    class Untrusting(Orders):
        def set_up_connection(self, connection):
            connection.execute("PRAGMA trusted_schema=OFF")

    with closing(Untrusting(tmp_path / "other")) as other:
        assert other.run(sql) == ""


@pytest.mark.parametrize(
    "sql",
    [
        f"CREATE TABLE t (day CHECK (day IS date(day))); INSERT INTO t VALUES ({NOT_UTF_8})",
        "SELECT date(Inverse(0))",
        "SELECT date(inverse(column1)) FROM (VALUES (1), (1), (0))",
    ],
)
def test_error_of_a_check_or_an_own_function_beside_a_date_only_fails_the_statement(orders, sql):
    orders.connection.create_function("INVERSE", 1, lambda number: 1 / number)
    assert orders.run(sql) == "user-defined function raised exception"
    assert orders.run("SELECT 1") == ""


@pytest.mark.parametrize("before", BEFORE.values(), ids=BEFORE)
@pytest.mark.parametrize(
    "write",
    [
        lambda db: db.execute('UPDATE OR IGNORE main."Orders" SET item = item || 1'),
        lambda db: db.execute("WITH one (n) AS (SELECT 1) REPLACE INTO orders SELECT n FROM one"),
        lambda db: db.cursor().executemany("INSERT OR IGNORE INTO orders VALUES (?)", [(1,)]),
        lambda db: db.executescript("SELECT 1; /* all */ DELETE FROM orders"),
        lambda db: db.execute("DROP TABLE orders"),
        lambda db: db.execute("SAVEPOINT report"),
        lambda db: db.executescript(
            "CREATE TEMP TRIGGER t AFTER INSERT ON report BEGIN DELETE FROM orders; END; INSERT INTO report VALUES (1)"
        ),
    ],
)
def test_write_or_savepoint_outside_a_request_is_refused_and_the_state_goes_on(orders, before, write):
    before(orders)
    rows = orders.column()
    with pytest.raises(sqlite3.OperationalError, match="outside apply_request"):
        write(orders.connection)
    assert orders.run("INSERT INTO orders VALUES ('next')") == ""
    assert orders.column() == [*rows, "next"]


@pytest.mark.parametrize(
    "sql", ["DELETE FROM counted", "UPDATE sqlite_sequence SET seq = 9", "INSERT INTO words VALUES ('tea')"]
)
def test_statement_that_a_request_has_prepared_is_refused_outside_it(orders, sql):
    orders.run("CREATE TABLE counted (id INTEGER PRIMARY KEY AUTOINCREMENT); CREATE VIRTUAL TABLE words USING fts5(a)")
    assert orders.run(sql) == ""
    with pytest.raises(sqlite3.OperationalError, match="outside apply_request"):
        orders.connection.execute(sql)
    assert orders.run(sql) == ""


def test_blob_is_read_only_outside_a_request(orders):
    orders.run("CREATE TABLE files AS SELECT x'0102' AS data")
    with orders.connection.blobopen("files", "data", 1) as blob:
        assert blob.read(1) == b"\1"
        with pytest.raises(sqlite3.OperationalError, match="readonly"):
            blob.write(b"\7")


@pytest.mark.parametrize("before", BEFORE.values(), ids=BEFORE)
def test_reader_may_use_the_clock_and_temp_tables_and_define_what_has_no_rows(orders, before):
    before(orders)
    orders.connection.executescript("""
        INSERT INTO report SELECT item FROM orders WHERE datetime('now') > CURRENT_DATE ORDER BY random();
        CREATE INDEX by_length ON orders (length(item)); DROP INDEX by_length;
        CREATE VIEW shown AS SELECT * FROM orders; DROP VIEW shown;
        CREATE TABLE old (id INTEGER PRIMARY KEY AUTOINCREMENT);
        ALTER TABLE old RENAME TO new; ALTER TABLE new ADD COLUMN note;
        CREATE VIRTUAL TABLE words USING fts5(word); CREATE VIRTUAL TABLE boxes USING rtree(id, low, high);
        ANALYZE; PRAGMA optimize;
    """)
    assert sorted(orders.column("WITH mine AS (SELECT item FROM report) SELECT * FROM mine")) == orders.column()
    assert orders.run("INSERT INTO words VALUES ('tea'); INSERT INTO boxes VALUES (1, 2, 3)") == ""


def test_reader_may_be_the_first_to_use_a_virtual_table(tmp_path):
    with closing(Orders(tmp_path)) as orders:
        orders.run("CREATE VIRTUAL TABLE boxes USING rtree(id, low, high); INSERT INTO boxes VALUES (1, 2, 3)")
        orders.save(b"1")
    with closing(Orders(tmp_path)) as orders:
        orders.connection.execute("INSERT INTO report SELECT id FROM boxes")
        assert orders.run("INSERT INTO boxes VALUES (2, 4, 5)") == ""
        assert (orders.column("SELECT * FROM report"), orders.column("SELECT id FROM boxes")) == ([1], [1, 2])


def test_overridden_apply_may_write_on_behalf_of_its_requests(tmp_path):
    class Audited(Orders):
        def apply(self, requests):
            replies = super().apply(requests)
            self.connection.executemany("INSERT INTO orders VALUES (?)", [(one.data,) for one in requests])
            return replies

    with closing(Audited(tmp_path)) as orders:
        orders.run("SELECT 1")
        assert orders.column() == ["first", b"SELECT 1"]


def test_open_cursor_shows_nothing_of_a_later_request(orders):
    orders.run("INSERT INTO orders VALUES ('second'), ('third'), ('fourth')")
    cursor = orders.connection.execute("SELECT item FROM orders ORDER BY rowid")
    assert cursor.fetchone() == ("first",)
    orders.run("UPDATE orders SET item = upper(item)")
    assert cursor.fetchall() == [("second",), ("third",), ("fourth",)]


TABLE = "CREATE TABLE IF NOT EXISTS orders (item PRIMARY KEY);"


@pytest.mark.parametrize(
    ("later", "expected"),
    [
        (Orders.schema, ["kept"]),
        (f"{TABLE} /* the seed */ insert or ignore\ninto ORDERS values('first') -- the end", ["kept"]),
        (f"{TABLE} INSERT OR IGNORE INTO orders VALUES ('kept'); DELETE FROM orders WHERE item IS NULL", ["kept"]),
        (f"DROP TABLE IF EXISTS orders; {TABLE} INSERT INTO orders VALUES ('constant')", ["constant"]),
        (f"ALTER TABLE orders RENAME TO old; {TABLE} INSERT INTO orders SELECT * FROM old; DROP TABLE old", ["kept"]),
        (
            "CREATE TABLE new (a); CREATE TRIGGER t AFTER INSERT ON new BEGIN INSERT INTO orders VALUES (new.a); END;"
            "INSERT INTO new VALUES ('audit')",
            ["kept", "audit"],
        ),
    ],
)
def test_schema_of_a_saved_state_changes_rows_only_in_the_tables_that_it_creates(orders, tmp_path, later, expected):
    orders.run("UPDATE orders SET item = 'kept' WHERE item = 'first'")
    orders.save(b"1")
    with closing(with_schema(later)(killed(tmp_path / "state", tmp_path / "killed"))) as restarted:
        assert restarted.column() == expected


WRITES = [
    "BEGIN; REPLACE INTO main.ORDERS VALUES ('seed;'); COMMIT; -- the end",
    "DELETE FROM orders; INSERT INTO orders VALUES ('seed')",
    "UPDATE orders SET item = 'reset'; PRAGMA foreign_keys = ON",
    "INSERT OR IGNORE INTO orders VALUES ('First')",
]


def save_kept(kind, directory):
    with closing(kind(directory)) as orders:
        orders.run("DELETE FROM orders; INSERT INTO orders VALUES ('kept')")
        orders.save(b"1")


@pytest.mark.parametrize("write", WRITES)
def test_write_that_schema_has_had_before_is_not_repeated(tmp_path, write):
    save_kept(with_schema(TABLE + write), tmp_path)
    for schema in (TABLE + write, TABLE, TABLE + write):
        with closing(with_schema(schema)(tmp_path)) as restarted:
            assert restarted.column() == ["kept"]
            restarted.save(b"2")


@pytest.mark.parametrize("write", [*WRITES, "INSERT OR FAIL INTO orders VALUES ('new'), ('kept')"])
@pytest.mark.parametrize("before", [Orders.schema, TABLE])
def test_write_that_a_deploy_adds_to_schema_is_refused_and_changes_nothing(tmp_path, before, write):
    save_kept(with_schema(before), tmp_path)
    for _ in range(2):
        with pytest.raises(sqlite3.OperationalError, match=r"(?i)rows of orders.*as a request: .*orders"):
            with_schema(TABLE + write)(tmp_path)
    with closing(with_schema(before)(tmp_path)) as restarted:
        assert restarted.column() == ["kept"]


def test_added_seed_whose_row_a_request_has_written_leaves_no_trace_and_counts_as_had(tmp_path):
    table = "CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY AUTOINCREMENT, item UNIQUE);"
    seeded = with_schema(f"{table} INSERT OR IGNORE INTO orders (item) VALUES ('seed')")
    with closing(with_schema(table)(tmp_path)) as orders:
        orders.run("INSERT INTO orders (item) VALUES ('seed')")
        orders.save(b"1")
    with closing(seeded(tmp_path)) as orders:
        orders.run("DELETE FROM orders; INSERT INTO orders (item) VALUES ('next')")
        orders.save(b"2")
    with closing(seeded(tmp_path)) as orders:
        assert orders.column("SELECT id || item FROM orders") == ["2next"]


def test_edited_seed_that_leaves_the_same_rows_passes(tmp_path):
    for values in ("(1), (2)", "(2), (1)"):
        with closing(with_schema(f"{TABLE} REPLACE INTO orders VALUES {values}")(tmp_path)) as orders:
            assert orders.column() == [1, 2]
            orders.save(b"1")


@pytest.mark.parametrize("action", ["CASCADE", "SET NULL"])
def test_schema_fills_a_new_table_that_an_existing_one_refers_to(tmp_path, action):
    child = f"PRAGMA foreign_keys = ON; CREATE TABLE IF NOT EXISTS users (role REFERENCES roles ON DELETE {action});"
    parent = "CREATE TABLE IF NOT EXISTS roles (name PRIMARY KEY); REPLACE INTO roles VALUES ('admin')"
    with closing(with_schema(child)(tmp_path)) as orders:
        orders.save(b"1")
    with closing(with_schema(child + parent)(tmp_path)) as orders:
        assert orders.column("SELECT name FROM roles") == ["admin"]


def test_state_without_a_history_takes_the_schema_of_its_first_start(tmp_path):
    save_kept(Orders, tmp_path)
    with closing(sqlite3.connect(next(tmp_path.glob("state-*.db")))) as released, released:
        assert released.execute("DELETE FROM pyraft_saved WHERE id < 0").rowcount == 2
    with closing(Orders(tmp_path)) as orders:
        assert orders.column() == ["kept"]
        orders.save(b"2")
    with pytest.raises(sqlite3.OperationalError, match="new or edited statement"):
        with_schema(Orders.schema.replace("first", "second"))(tmp_path)


SEEDS = {
    "execute": lambda db: db.execute("INSERT OR IGNORE INTO orders VALUES (?)", ("seed",)),
    "executemany": lambda db: db.cursor().executemany("REPLACE INTO orders VALUES (?)", [("seed",)]),
    "script": lambda db: db.executescript("BEGIN; DELETE FROM orders; INSERT INTO orders VALUES ('seed'); COMMIT"),
}


def with_set_up(set_up):
    return type("Other", (Orders,), {"schema": "", "set_up_connection": lambda _, connection: set_up(connection)})


def seeded_by(seed):
    def set_up(connection):
        connection.executescript(f"{TABLE} CREATE TEMP TABLE mine (a)")
        seed(connection)
        connection.execute("INSERT INTO mine VALUES (?)", (7,))
        seed(connection)
        connection.executescript(f"{TABLE} DROP TABLE IF EXISTS absent; CREATE TEMP TABLE later (a)")
        seed(connection)
        connection.execute("PRAGMA user_version = 3")
        connection.execute("PRAGMA foreign_keys = ON")

    return with_set_up(set_up)


@pytest.mark.parametrize("seed", SEEDS.values(), ids=SEEDS)
def test_seed_of_set_up_connection_that_leaves_the_same_rows_passes(tmp_path, seed, caplog):
    with closing(seeded_by(seed)(tmp_path)) as orders:
        orders.run("UPDATE orders SET rowid = 9")
        orders.save(b"1")
    with closing(seeded_by(seed)(tmp_path)) as orders:
        assert orders.column("SELECT rowid || item FROM orders") == ["9seed"]
        assert orders.column("SELECT a FROM mine UNION SELECT a FROM later") == [7]
        assert orders.column("PRAGMA foreign_keys") == [1]
    assert caplog.text == ""


@pytest.mark.parametrize("seed", SEEDS.values(), ids=SEEDS)
def test_seed_that_a_request_has_changed_is_in_no_capture_and_is_refused_at_a_restart(tmp_path, seed):
    with closing(seeded_by(seed)(tmp_path)) as orders:
        orders.run("UPDATE orders SET item = 'kept'")
        orders.save(b"1")
        with closing(orders.capture()) as captured, captured.reading() as connection:
            assert connection.execute("SELECT item FROM orders").fetchall() == [("kept",)]
    with pytest.raises(sqlite3.OperationalError, match=r"changes the rows of orders.*`schema`.*user_version"):
        seeded_by(seed)(tmp_path)
    with closing(Orders(tmp_path)) as orders:
        assert orders.column() == ["kept"]


def test_seed_that_set_up_connection_has_gained_later_can_be_moved_into_schema(tmp_path):
    with closing(with_schema(TABLE)(tmp_path)) as orders:
        orders.run("INSERT INTO orders VALUES ('first')")
        orders.save(b"1")
    with closing(
        with_set_up(lambda db: db.execute("INSERT OR IGNORE INTO orders VALUES ('first')"))(tmp_path)
    ) as orders:
        orders.run("UPDATE orders SET item = 'kept'")
        orders.save(b"2")
    with closing(Orders(tmp_path)) as orders:
        assert orders.column() == ["kept"]


@pytest.mark.parametrize(
    "script",
    [
        "UPDATE orders SET item = CAST(item AS BLOB)",
        "BEGIN; DELETE FROM orders; COMMIT; BEGIN; ROLLBACK",
        "WITH one (n) AS (SELECT 1) INSERT INTO orders SELECT n FROM one RETURNING item",
        "DELETE FROM orders; PRAGMA foreign_keys = OFF; PRAGMA user_version = 1",
        "SAVEPOINT mine; DELETE FROM orders; RELEASE mine",
        "CREATE TEMP TABLE a (a); CREATE TEMP TRIGGER t AFTER INSERT ON a BEGIN DELETE FROM orders; END;"
        "INSERT INTO a VALUES (1)",
    ],
)
def test_set_up_connection_that_changes_rows_is_refused_even_if_it_catches_the_error(orders, tmp_path, script):
    def set_up(connection):
        with suppress(sqlite3.Error), connection:
            connection.executescript(script)

    orders.save(b"1")
    directory = killed(tmp_path / "state", tmp_path / "killed")
    with pytest.raises(sqlite3.OperationalError, match="changes the rows of orders"):
        with_set_up(set_up)(directory)
    with closing(Orders(directory)) as restarted:
        assert restarted.column() == ["first"]


@pytest.mark.parametrize("between", ["PRAGMA foreign_keys = ON", "SAVEPOINT s", "CREATE TEMP TABLE staged (a)"])
def test_seed_with_a_statement_between_its_writes_is_captured_and_a_restart_names_the_statement(tmp_path, between):
    def seeded(*statements):
        end = "; RELEASE s" if "SAVEPOINT" in between else ""
        return with_set_up(lambda db: db.executescript(f"{TABLE} {'; '.join(statements)} {end}"))(tmp_path)

    delete, insert = "DELETE FROM orders", "INSERT INTO orders VALUES ('seed')"
    with closing(seeded(delete, between, insert)) as orders:
        orders.save(b"1")
        with closing(orders.capture()) as captured, captured.reading() as connection:
            assert connection.execute("SELECT item FROM orders").fetchall() == [("seed",)]
    with pytest.raises(sqlite3.OperationalError, match=f"before the first write: {re.escape(between)}"):
        seeded(delete, between, insert)
    with closing(seeded(between, delete, insert)) as orders:
        assert orders.column() == ["seed"]


@pytest.mark.parametrize("key", ["0", "'root'", "CAST(x'ff00' AS TEXT)", "x'ff'", "0.5"])
@pytest.mark.parametrize(
    "table",
    ["(id PRIMARY KEY, role)", "(id TEXT PRIMARY KEY, role)", "(id, role, PRIMARY KEY (role, id)) WITHOUT ROWID"],
)
def test_start_reads_only_the_rows_that_a_seed_touches(tmp_path, table, key):
    steps = []

    def seeded(role):
        def set_up(connection):
            connection.set_progress_handler(lambda: steps.append(1), 100)
            connection.execute(f"CREATE TABLE IF NOT EXISTS users {table}")
            connection.execute(f"REPLACE INTO users VALUES ({key}, ?)", (role,))

        return with_set_up(set_up)(tmp_path)

    with closing(seeded("admin")) as users:
        numbers = "WITH n (i) AS (SELECT 1 UNION SELECT i + 1 FROM n LIMIT 5000)"
        assert users.run(f"{numbers} INSERT INTO users SELECT i, 'user' FROM n") == ""
        users.save(b"1")
    steps.clear()
    with closing(seeded("admin")) as users:
        assert len(steps) < 50  # less than one step for each row
        assert users.column("SELECT name FROM sqlite_temp_master WHERE type = 'trigger'") == []
    with pytest.raises(sqlite3.OperationalError, match="changes the rows of users"):
        seeded("guest")


@pytest.mark.parametrize("last", [20_000, 20_001])
def test_seed_of_many_rows_is_compared_to_its_last_row(tmp_path, last):
    def seeded(rows):
        seed = "REPLACE INTO orders VALUES (?)"
        return with_set_up(lambda db: db.execute(TABLE).executemany(seed, zip(range(rows))))(tmp_path)

    with closing(seeded(20_000)) as orders:
        orders.save(b"1")
    with nullcontext() if last == 20_000 else pytest.raises(sqlite3.OperationalError, match="rows of orders"):
        seeded(last).close()


@pytest.mark.parametrize(
    ("table", "setting"),
    [
        ("fts5(word, content='', columnsize=0)", "(words, rank) VALUES ('automerge', 8)"),
        ("fts4(word, content='')", "(words) VALUES ('automerge=8')"),
    ],
)
def test_full_text_table_without_content_may_be_configured_but_not_filled(tmp_path, table, setting):
    def inserting(values):
        script = f"CREATE VIRTUAL TABLE IF NOT EXISTS words USING {table}; INSERT INTO words {values}"
        return with_set_up(lambda connection: connection.executescript(script))(tmp_path)

    for _ in range(2):
        with closing(inserting(setting)) as words:
            words.save(b"1")
    with pytest.raises(sqlite3.OperationalError, match="changes the rows of words"):
        inserting("(rowid, word) VALUES (1, 'tea')")


def test_seed_may_write_while_it_reads_under_its_own_authorizer(orders, tmp_path):
    def set_up(connection):
        connection.set_authorizer(lambda action, *_: sqlite3.SQLITE_DENY * (action == sqlite3.SQLITE_FUNCTION))
        for row in connection.execute("SELECT item FROM orders WHERE EXISTS (SELECT 1 FROM orders AS o WHERE o.rowid)"):
            connection.execute("UPDATE orders SET item = ?1 WHERE item = ?1", row)
            seen.append(row)

    seen = []
    orders.run("INSERT INTO orders VALUES ('second'), ('third')")
    orders.save(b"1")
    with_set_up(set_up)(killed(tmp_path / "state", tmp_path / "killed")).close()
    assert sorted(seen) == [("first",), ("second",), ("third",)]


@pytest.mark.parametrize("first", ["", "INSERT OR IGNORE INTO orders VALUES ('first');"])
def test_write_that_set_up_connection_rolls_back_is_no_part_of_its_migration(orders, tmp_path, first):
    script = f"{first} BEGIN; DELETE FROM orders; ROLLBACK; INSERT INTO orders VALUES ('new'); PRAGMA user_version = 1"
    orders.save(b"1")
    directory = killed(tmp_path / "state", tmp_path / "killed")
    with_set_up(lambda connection: connection.executescript(script))(directory).close()
    with closing(Orders(directory)) as restarted:
        assert restarted.column() == ["first", "new"]


def is_new_by_rowcount(connection):
    return connection.execute("INSERT OR IGNORE INTO done VALUES (?)", ("loud",)).rowcount == 1


def is_new_by_returning(connection):
    return connection.execute("INSERT OR IGNORE INTO done VALUES ('loud') RETURNING name").fetchone()


def is_new_by_error(connection):
    with suppress(sqlite3.IntegrityError):
        return connection.execute("INSERT INTO done VALUES ('loud')")


@pytest.mark.parametrize("is_new", [is_new_by_rowcount, is_new_by_returning, is_new_by_error])
def test_migration_that_decides_by_the_result_of_a_write_runs_once(orders, tmp_path, is_new):
    def set_up(connection):
        if is_new(connection) and connection.execute("PRAGMA table_info(orders)").fetchall():
            connection.executescript("ALTER TABLE orders ADD loud; UPDATE orders SET loud = upper(item)")

    orders.run("CREATE TABLE done (name PRIMARY KEY)")
    orders.save(b"1")
    directory = killed(tmp_path / "state", tmp_path / "killed")
    for _ in range(2):
        with closing(with_set_up(set_up)(directory)) as migrated, closing(migrated.capture()):
            assert migrated.column("SELECT loud FROM orders") == ["FIRST"]


def test_capture_beside_unsaved_requests_needs_no_lock_for_a_seed(tmp_path):
    counts = []

    def set_up(connection):
        connection.execute(TABLE)
        counts.append(connection.execute("INSERT OR IGNORE INTO orders VALUES ('seed')").rowcount)

    with closing(with_set_up(set_up)(tmp_path)) as orders:
        orders.save(b"1")
        orders.run("DELETE FROM orders")
        with closing(orders.capture()) as captured, captured.reading() as connection:
            assert connection.execute("SELECT item FROM orders").fetchall() == [("seed",)]
    assert counts == [1, 0]


def test_migration_in_set_up_connection_may_fill_the_column_that_it_adds(orders, tmp_path):
    class Migrated(Orders):
        schema = ""

        def set_up_connection(self, connection):
            if len(connection.execute("PRAGMA table_info(orders)").fetchall()) == 1:
                connection.executescript("ALTER TABLE orders ADD loud; UPDATE orders SET loud = upper(item)")

    orders.save(b"1")
    with closing(Migrated(killed(tmp_path / "state", tmp_path / "killed"))) as migrated:
        assert migrated.column("SELECT loud FROM orders") == ["FIRST"]


MIGRATIONS = {
    "rows only": ("UPDATE orders SET item = upper(item)", ["FIRST", "SECOND"]),
    "move and drop": ("INSERT INTO orders SELECT * FROM old; DROP TABLE old", ["first", "second", "old"]),
    "delete for an index": (
        "DELETE FROM orders WHERE rowid > 1; CREATE UNIQUE INDEX one ON orders (item IS NULL)",
        ["first"],
    ),
}


@pytest.mark.parametrize(("script", "expected"), MIGRATIONS.values(), ids=MIGRATIONS)
def test_migration_in_set_up_connection_may_begin_with_rows(orders, tmp_path, script, expected):
    class Migrated(Orders):
        schema = ""

        def set_up_connection(self, connection):
            if connection.execute("PRAGMA user_version").fetchone() == (0,):
                connection.executescript(f"BEGIN; {script}; PRAGMA user_version = 1; COMMIT")

    orders.run("INSERT INTO orders VALUES ('second'); CREATE TABLE old AS SELECT 'old'")
    orders.save(b"1")
    with closing(Migrated(killed(tmp_path / "state", tmp_path / "killed"))) as migrated:
        assert migrated.column() == expected
        assert migrated.column("SELECT name FROM sqlite_temp_master WHERE type = 'trigger'") == []


def test_schema_may_move_the_rows_of_a_table_that_it_drops(orders, tmp_path):
    merging = "CREATE TABLE IF NOT EXISTS old (item); INSERT INTO orders SELECT * FROM old; DROP TABLE old"
    orders.run("DELETE FROM orders; CREATE TABLE old AS SELECT 'old'")
    orders.save(b"1")
    directory = killed(tmp_path / "state", tmp_path / "killed")
    for _ in range(2):
        with closing(with_schema(Orders.schema + merging)(directory)) as merged:
            assert merged.column() == ["old"]


def test_table_that_a_failed_start_has_created_gets_its_rows_at_the_next(tmp_path):
    roles = "CREATE TABLE IF NOT EXISTS roles (name); INSERT INTO roles VALUES ({})"
    with closing(Orders(tmp_path)) as orders:
        orders.save(b"1")
    with pytest.raises(sqlite3.OperationalError, match="no such function"):
        with_schema(roles.format("missing()"))(tmp_path)
    for _ in range(2):
        with closing(with_schema(roles.format("'admin'"))(tmp_path)) as upgraded:
            assert upgraded.column("SELECT name FROM roles") == ["admin"]


def test_request_may_drop_the_hosts_table(orders, tmp_path):
    assert orders.run("DROP TABLE pyraft_saved") == ""
    assert orders.run("INSERT INTO orders VALUES ('next')") == ""
    orders.save(b"2")
    with closing(Orders(killed(tmp_path / "state", tmp_path / "killed"))) as restarted:
        assert (restarted.saved(), restarted.column()) == (b"2", ["first", "next"])


@pytest.mark.parametrize(("level", "expected"), [("OFF", 1), ("FULL", 2)])
@pytest.mark.parametrize("place", ["set_up_connection", "schema", "connection"])
def test_no_request_is_committed_with_synchronous_off(tmp_path, place, level, expected):
    pragma = f"PRAGMA synchronous={level}"

    class Tuned(Orders):
        schema = Orders.schema + pragma * (place == "schema")

        def set_up_connection(self, connection):
            connection.execute(pragma * (place == "set_up_connection"))

    with closing(Tuned(tmp_path)) as tuned:
        tuned.connection.execute(pragma * (place == "connection"))
        tuned.run("SELECT 1")
        assert tuned.column("PRAGMA synchronous") == [expected]
