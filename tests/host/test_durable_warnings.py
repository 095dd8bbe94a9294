"""SqliteStateMachine warns once about SQL that makes replicas diverge, and never about deterministic SQL."""

from contextlib import closing
from types import SimpleNamespace

import pytest

from pyraft.host import Request, SqliteStateMachine


class Orders(SqliteStateMachine):
    schema = """
        CREATE TABLE IF NOT EXISTS orders (item PRIMARY KEY);
        INSERT OR IGNORE INTO orders VALUES ('first');
        CREATE TEMP TABLE report (item);
    """

    def apply_request(self, connection, request):
        connection.executescript(request.data.decode())
        return b""

    def run(self, sql):
        self.apply([Request(1, 1, sql.encode())])

    def install(self):
        self.rebuild(SimpleNamespace(saved=b"1"), lambda new: new.execute("INSERT INTO orders VALUES ('rebuilt')"))


@pytest.fixture
def orders(tmp_path):
    with closing(Orders(tmp_path)) as machine:
        yield machine


@pytest.mark.parametrize(
    ("default", "count"),
    [
        ("CURRENT_TIMESTAMP", 1),
        ("datetime('NOW', '+1 day')", 1),
        ("strftime('%s', 'now')", 1),
        ("date()", 1),
        ("hex(randomblob(16))", 1),
        ("'now'", 0),
        ("'CURRENT_TIMESTAMP or random()'", 0),
        ("date('2020-01-01')", 0),
    ],
)
def test_time_dependent_or_random_column_default_logs_a_warning(tmp_path, caplog, default, count):
    with closing(Orders(tmp_path)) as orders:
        orders.run(f"CREATE TABLE [it's] (a DEFAULT ({default}), b DEFAULT ({default}))")
        orders.save(b"1")
    assert caplog.text.count(f"DEFAULT {default}") == count
    Orders(tmp_path).close()
    assert caplog.text.count(f"DEFAULT {default}") == 2 * count


@pytest.mark.parametrize("call", ["RANDOM ()", "randomblob(8)"])
def test_request_that_calls_random_logs_one_warning(orders, caplog, call):
    for _ in range(2):
        orders.run(f"SELECT {call}")
        orders.install()
    (message,) = caplog.messages
    assert "a request calls random" in message


@pytest.mark.parametrize("before", [lambda _: None, lambda orders: orders.run("SELECT 1"), Orders.install])
@pytest.mark.parametrize(
    "write",
    [
        lambda db: db.execute('UPDATE OR IGNORE main."Orders" SET item = item || 1'),
        lambda db: db.execute("WITH one (n) AS (SELECT 1) REPLACE INTO orders SELECT n FROM one"),
        lambda db: db.cursor().executemany("INSERT OR IGNORE INTO orders VALUES (?)", [(1,)]),
        lambda db: db.executescript("SELECT 1; /* all */ DELETE FROM orders"),
    ],
)
def test_rows_that_change_outside_a_request_are_reported_once(orders, caplog, before, write):
    before(orders)
    write(orders.connection)
    write(orders.connection)
    (message,) = caplog.messages
    assert "'orders' were changed outside apply_request" in message


def test_deterministic_state_machine_gets_no_warning(tmp_path, caplog):
    with closing(Orders(tmp_path)) as orders:
        orders.run("CREATE TABLE random (a); INSERT INTO random (a) VALUES ('random()') -- random()")
        orders.connection.execute("INSERT INTO report SELECT item FROM orders ORDER BY random()")
        orders.connection.execute("DELETE FROM orders WHERE item = 'absent'")
        orders.save(b"1")
        orders.connection.create_function("random", 0, lambda: 4)
        orders.install()
        orders.run("INSERT INTO orders VALUES (random())")
    assert caplog.messages == []


def test_writes_in_an_overridden_apply_log_no_warning(tmp_path, caplog):
    class Audited(Orders):
        def apply(self, requests):
            replies = super().apply(requests)
            self.connection.executemany("INSERT INTO orders VALUES (?)", [(one.data,) for one in requests])
            return replies

    with closing(Audited(tmp_path)) as orders:
        orders.run("SELECT 1")
    assert caplog.messages == []
