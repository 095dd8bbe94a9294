"""Only the log changes a SqliteStateMachine: what it refuses, and the ordinary SQL that must keep working."""

import sqlite3
from contextlib import closing

import pytest
from disk_setup import killed
from sql_orders import Orders, variant

from pyraft.host import Request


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
        ("SELECT strftime('%s', 'Now')", "strftime"),
        ("SELECT time(CAST('now' AS BLOB))", "time"),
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


def test_reader_of_a_date_that_is_not_utf_8_gets_the_cause_and_the_state_goes_on(orders):
    orders.run("SELECT 1")
    with pytest.raises(sqlite3.OperationalError) as raised:
        orders.column(f"SELECT date({NOT_UTF_8})")
    assert "not UTF-8" in raised.value.__notes__[0]
    assert orders.run("SELECT 1") == ""


class Careless(Orders):
    """Catches no error. A request is a script, and after `|` the text for each of its parameters."""

    def apply_request(self, connection, request):
        script, _, text = request.data.partition(b"|")
        for sql in script.decode().split(";;"):
            connection.execute(sql, [text] * sql.count("?")).fetchall()
        return b"done"


@pytest.mark.parametrize(
    ("text", "cause"),
    [(b"now", b"with 'now'"), (b"NOW\0here", b"with 'now'"), (b"\xff", b"not UTF-8")],
    ids=["now", "NOW and a NUL", "not UTF-8"],
)
@pytest.mark.parametrize(
    "sql",
    [
        "SELECT date(CAST(? AS TEXT))",
        "SELECT time(column1) FROM (VALUES ('10:00'), ('11:00'), (CAST(? AS TEXT)))",
        "INSERT INTO orders VALUES (CAST(? AS TEXT));; UPDATE orders SET item = coalesce(julianday(item), upper(item))",
        "CREATE TRIGGER t AFTER INSERT ON orders BEGIN SELECT julianday(new.item); END;;"
        "INSERT INTO orders VALUES (CAST(? AS TEXT))",
    ],
)
def test_clients_date_that_depends_on_the_node_undoes_the_request_and_stops_no_node(tmp_path, sql, text, cause):
    with closing(Careless(tmp_path)) as orders:
        data = b"INSERT INTO orders VALUES ('undone');; %s|%s" % (sql.encode(), text)
        assert cause in orders.apply([Request(1, 1, data)])[0]
        assert orders.run("INSERT INTO orders VALUES ('next')") == "done"
        orders.save(b"2")
        assert orders.column() == ["first", "next"]


@pytest.mark.parametrize("zone", ["localtime", "UTC"])
def test_clients_time_zone_fails_only_the_statement_if_the_request_catches_the_error(orders, zone):
    orders.run(f"INSERT INTO orders VALUES ('{zone}')")
    reply = orders.run("DELETE FROM orders WHERE rowid = 1; SELECT datetime(0, item) FROM orders")
    assert reply == f"non-deterministic use of datetime() with '{zone.lower()}'"
    assert orders.column() == [zone]


def test_clock_in_a_new_trigger_stops_the_node_although_the_statement_has_met_a_clients_now_before(tmp_path):
    insert = "INSERT INTO orders VALUES (date(?))|"
    with closing(Careless(tmp_path)) as orders:
        assert "with 'now'" in orders.run(insert + "now")
        orders.run("CREATE TRIGGER t AFTER INSERT ON orders BEGIN SELECT date('now'); END")
        with pytest.raises(RuntimeError, match="calls date"):
            orders.run(insert + "2020-01-01")


def test_own_error_of_a_request_stops_the_node_after_another_has_been_refused(tmp_path):
    with closing(Careless(tmp_path)) as orders:
        orders.run("SELECT date(?)|now")
        with pytest.raises(sqlite3.OperationalError, match="no such table"):
            orders.run("SELECT * FROM missing")


def shop(directory, action, rows="(1)"):
    class Shop(Careless):
        schema = f"""
            PRAGMA foreign_keys = ON;
            CREATE TABLE "Bücher" (id INTEGER PRIMARY KEY, sequel REFERENCES "Bücher" ON DELETE CASCADE);
            CREATE TABLE orders (item REFERENCES "bücher" ON DELETE {action});
            INSERT INTO "Bücher" VALUES (1, 1); INSERT INTO orders VALUES {rows};
        """

    return closing(Shop(directory))


REBUILD = """CREATE TABLE new (id INTEGER PRIMARY KEY, title);; INSERT INTO new SELECT id, 'Emma' FROM "Bücher";;
    DROP TABLE "Bücher";; ALTER TABLE new RENAME TO "Bücher\""""


@pytest.mark.parametrize("off", ["foreign_keys=OFF", "main.FOREIGN_KEYS = 'no'", "foreign_keys(0)"])
@pytest.mark.parametrize("action", ["CASCADE", "SET NULL", "SET DEFAULT"])
def test_rebuild_that_would_change_another_table_despite_the_pragma_is_undone_and_its_way_out_works(
    tmp_path, action, off
):
    with shop(tmp_path, action) as orders:
        assert "would change the rows of orders" in orders.run(f"PRAGMA {off};; {REBUILD}")
        assert (orders.column(), orders.column('SELECT sequel FROM "Bücher"')) == ([1], [1])
        save, restore = "CREATE TEMP TABLE kept AS SELECT * FROM orders", "INSERT INTO orders SELECT * FROM kept"
        assert orders.run(f"{save};; DELETE FROM orders;; {REBUILD};; {restore}") == "done"
        assert (orders.column(), orders.column('SELECT title FROM "Bücher"')) == ([1], ["Emma"])


@pytest.mark.parametrize(
    ("rows", "before", "left"),
    [
        ("(NULL)", "PRAGMA foreign_keys = OFF", [None]),
        ("(1)", "PRAGMA foreign_keys = OFF;; PRAGMA foreign_keys = ON", []),
        ("(1)", "PRAGMA foreign_keys", []),
    ],
)
def test_drop_that_does_what_plain_sqlite_would_is_applied(tmp_path, rows, before, left):
    with shop(tmp_path, "CASCADE", rows) as orders:
        assert orders.run("PRAGMA foreign_keys = OFF") == "done"
        assert orders.run(f"{before};; {REBUILD}") == "done"
        assert orders.column() == left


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
        lambda db: db.execute("; /* first */ CREATE TABLE more (a)"),
        lambda db: db.execute("CREATE UNIQUE INDEX one ON orders (length(item))"),
        lambda db: db.execute("ALTER TABLE orders ADD note DEFAULT x'ff'"),
        lambda db: db.execute("PRAGMA USER_VERSION = 2"),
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
def test_reader_may_use_the_clock_and_temp_tables_and_statements_without_effect(orders, before):
    before(orders)
    orders.connection.executescript("""
        INSERT INTO report SELECT item FROM orders WHERE datetime('now') > CURRENT_DATE ORDER BY random();
        CREATE TABLE IF NOT EXISTS orders (item); DROP TABLE IF EXISTS absent; PRAGMA user_version = 0;
        CREATE TEMP VIEW shown AS SELECT * FROM orders; DROP VIEW shown;
        CREATE TEMP TRIGGER t AFTER DELETE ON orders BEGIN SELECT 1; END; DROP TRIGGER t;
        CREATE TEMP TABLE old (id INTEGER PRIMARY KEY AUTOINCREMENT);
        ALTER TABLE old RENAME TO new; ALTER TABLE new ADD COLUMN note;
        CREATE VIRTUAL TABLE temp.words USING fts5(word); INSERT INTO words VALUES ('tea');
        ANALYZE; PRAGMA optimize;
    """)
    assert sorted(orders.column("WITH mine AS (SELECT item FROM report) SELECT * FROM mine")) == orders.column()
    assert orders.run("INSERT INTO orders VALUES ('tea')") == ""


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


def test_request_may_drop_the_hosts_table_and_schema_does_not_run_again(tmp_path):
    kind = variant(schema=Orders.schema + "CREATE TABLE gone (a)")
    with closing(kind(tmp_path / "state")) as orders:
        assert orders.run("DROP TABLE pyraft_saved; DROP TABLE gone") == ""
        assert orders.run("INSERT INTO orders VALUES ('next')") == ""
        orders.save(b"2")
        with closing(kind(killed(tmp_path / "state", tmp_path / "killed"))) as restarted:
            assert (restarted.saved(), restarted.column()) == (b"2", ["first", "next"])
            assert restarted.column("PRAGMA table_info(gone)") == []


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
