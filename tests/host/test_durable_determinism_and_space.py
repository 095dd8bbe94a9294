"""Durable state machines: a request has the same result on every node, and the space of deleted data is reclaimed."""

from __future__ import annotations

import os
import sqlite3
from contextlib import asynccontextmanager, closing, suppress
from types import SimpleNamespace

import pytest
from durable_sums import KINDS
from real_hosts import TICK, free_addresses, run
from waiting import until

from pyraft.host import GroupOptions, Host, HostOptions, NewerVersionError, Request, SqliteStateMachine, Versions
from pyraft.host.backup import restore, save
from pyraft.host.replica.snapshots import making, state_files

VIOLATED = "FOREIGN KEY constraint failed"


class Sql(SqliteStateMachine):
    """A request is a list of statements; the reply has the rows of the last one, or the error."""

    schema = """
        CREATE TABLE IF NOT EXISTS parents (id INTEGER PRIMARY KEY, data);
        CREATE TABLE IF NOT EXISTS late (parent REFERENCES parents DEFERRABLE INITIALLY DEFERRED);
        CREATE TABLE IF NOT EXISTS soon (parent REFERENCES parents);
    """

    def set_up_connection(self, connection):
        connection.execute("PRAGMA foreign_keys = ON")

    def apply_request(self, connection, request):
        try:
            return repr([connection.execute(one).fetchall() for one in request.data.decode().split(";")][-1]).encode()
        except sqlite3.Error as error:
            return f"caught: {error}".encode()

    def run(self, sql):
        return self.apply([Request(1, 1, sql.encode())])[0].decode()

    def install(self):
        self.rebuild(SimpleNamespace(saved=b"installed"), lambda _: None)


@pytest.fixture
def sql(tmp_path):
    with closing(Sql(tmp_path)) as machine:
        yield machine


@pytest.mark.parametrize(
    ("statements", "reply", "rows"),
    [
        ("INSERT INTO late VALUES (1); COMMIT", f"caught: {VIOLATED}", 0),
        ("INSERT INTO late VALUES (1)", VIOLATED, 0),
        ("INSERT INTO late VALUES (1); PRAGMA query_only = ON", VIOLATED, 0),
        ("INSERT INTO late VALUES (1); ROLLBACK; COMMIT", "[]", 0),
        ("INSERT INTO late VALUES (1); INSERT INTO parents VALUES (1, 0); COMMIT", "[]", 1),
        ("INSERT INTO late VALUES (1); INSERT INTO parents VALUES (1, 0); COMMIT; DELETE FROM parents", VIOLATED, 1),
        ("PRAGMA defer_foreign_keys = ON; INSERT INTO soon VALUES (1)", VIOLATED, 0),
        ("PRAGMA defer_foreign_keys = ON; INSERT INTO soon VALUES (1); INSERT INTO parents VALUES (1, 0)", "[]", 1),
    ],
)
def test_a_deferred_constraint_fails_the_request_that_breaks_it(sql, statements, reply, rows):
    assert sql.run(statements) == reply
    assert sql.run("INSERT INTO soon VALUES (2)") == f"caught: {VIOLATED}"
    sql.save(b"1")
    assert sql.run("SELECT count(*) FROM (SELECT * FROM late UNION ALL SELECT * FROM soon)") == f"[({rows},)]"


def test_deferred_constraint_violation_is_detected_without_a_table_scan(sql):
    sql.run(
        "INSERT INTO parents VALUES (1, 0); INSERT INTO late VALUES (1)" + "; INSERT INTO late SELECT * FROM late" * 12
    )
    steps = []
    sql.connection.set_progress_handler(lambda: steps.append(1), 1)
    assert sql.run("INSERT INTO late VALUES (2)") == VIOLATED
    assert len(steps) < 1000


@pytest.mark.parametrize(
    ("earlier", "later"),
    [
        ("INSERT INTO parents VALUES (7, 0), (8, 0)", "SELECT last_insert_rowid(), changes(), total_changes()"),
        ("PRAGMA case_sensitive_like = ON", "SELECT 'a' LIKE 'A'"),
        ("PRAGMA recursive_triggers = ON", "PRAGMA recursive_triggers"),
        ("PRAGMA query_only = ON", "INSERT INTO parents VALUES (1, 0)"),
        ("CREATE TEMP TABLE parents AS SELECT 1", "SELECT * FROM parents"),
        ("INSERT INTO staged VALUES (2)", "SELECT * FROM staged"),
        ("DROP TABLE staged", "SELECT * FROM staged"),
        ("ATTACH ':memory:' AS other", "CREATE TABLE other.more (id)"),
    ],
)
def test_connection_state_set_by_one_request_does_not_affect_the_next(sql, earlier, later):
    sql.connection.execute("CREATE TEMP TABLE staged AS SELECT 1")
    expected = sql.run(later)
    sql.run("DELETE FROM parents")
    sql.run(earlier)
    assert sql.run(later) == expected


def test_connection_settings_and_functions_survive_a_snapshot_install(sql):
    kept, cursor = sql.connection, sql.connection.cursor()
    kept.executescript("""
        PRAGMA recursive_triggers = ON; PRAGMA case_sensitive_like = ON; CREATE TEMP TABLE names AS SELECT 'x' AS name;
        CREATE TEMP VIEW seen AS SELECT * FROM names;
        ATTACH ':memory:' AS other; CREATE TABLE other.more AS SELECT 5 AS n
    """)
    kept.create_function("twice", 1, lambda number: 2 * number)
    kept.create_collation("backwards", lambda one, other: (one < other) - (one > other))
    kept.set_authorizer(
        lambda action, *_: sqlite3.SQLITE_DENY if action == sqlite3.SQLITE_PRAGMA else sqlite3.SQLITE_OK
    )
    kept.row_factory, kept.text_factory = lambda _, row: {"row": row}, bytes
    asked = "SELECT twice(n), name, 'a' LIKE 'A', 'a' < 'b' COLLATE backwards FROM seen, more"
    for _ in range(3):
        assert sql.run(asked) == "[{'row': (10, b'x', 0, 0)}]"
        assert sql.run("PRAGMA page_count") == "caught: not authorized"
        assert sql.run("INSERT INTO late VALUES (1)") == VIOLATED
        sql.install()
        assert sql.saved() == b"installed"
        sql.reclaim_space()
    sql.run("INSERT INTO parents VALUES (3, 0)")
    assert kept.execute("SELECT id FROM parents").fetchall() == [{"row": (3,)}]
    assert cursor.execute("SELECT id FROM parents").fetchall() == [(3,)]


def test_request_succeeds_while_a_select_cursor_is_open_and_the_cursor_keeps_its_rows(sql):
    sql.run("INSERT INTO parents VALUES (1, 0), (2, 0), (3, 0), (4, 0), (5, 0)")
    for request in ("DROP TABLE soon", "ROLLBACK"):
        rows = sql.connection.execute("SELECT id FROM parents")
        assert next(rows) == (1,)
        assert sql.run(request) == "[]"
        assert (rows.fetchone(), rows.fetchmany(2), list(rows), rows.fetchall()) == ((2,), [(3,), (4,)], [(5,)], [])


def test_request_blocked_by_a_directly_constructed_sqlite3_cursor_stops_the_node(sql):
    rows = sqlite3.Cursor(sql.connection).execute("SELECT * FROM sqlite_master")
    with pytest.raises(RuntimeError, match="on this node alone"):
        sql.run("DROP TABLE soon")
    rows.close()


def test_closing_a_state_machine_closes_its_database_despite_an_open_cursor(sql, tmp_path):
    sql.run("INSERT INTO parents VALUES (1, 0), (2, 0), (3, 0)")
    sql.save(b"1")
    rows = sql.connection.execute("SELECT id FROM parents")
    assert next(rows) == (1,)
    sql.close()
    assert not list(tmp_path.glob("*-wal"))


def test_unfetched_insert_returning_cursor_does_not_fail_apply_or_save(sql):
    kept = []
    sql.apply_request = lambda connection, _: kept.append(connection.execute(returning)) or b""
    returning = "INSERT INTO parents VALUES (1, 0), (2, 0) RETURNING id"
    sql.run("")
    sql.save(b"1")
    assert kept[0].fetchall() == [(1,), (2,)]


def size_of(directory):
    total = 0
    for folder, folders, files in os.walk(directory):  # it passes over folders that are removed meanwhile
        for name in (*folders, *files):
            with suppress(FileNotFoundError):
                total += os.stat(os.path.join(folder, name)).st_size
    return total


@asynccontextmanager
async def opened(directory, machine, **options):
    address = directory / "address"
    if not address.exists():
        address.write_text(free_addresses(1)[0])
    host_options = HostOptions(
        cluster="c", node=1, founders={1: address.read_text()}, data_dir=directory / "data", tick_seconds=TICK
    )
    with closing(machine):
        async with await Host.open(host_options) as host:
            yield await host.open_group("g", machine, options=GroupOptions(**options))


def restored(directory):
    """Return a new directory, whose log names the backup as its snapshot."""
    home, address = directory / "restored", free_addresses(1)[0]
    restore(directory / "backup", home / "data", cluster="c", node=1, founders={1: address})
    (home / "address").write_text(address)
    return home


def test_deleting_rows_needs_little_extra_disk_space(sql, tmp_path):
    sql.run("; ".join(f"INSERT INTO parents VALUES ({id}, zeroblob(1 << 20))" for id in range(8)))
    sql.save(b"1")
    while sql.reclaim_space():
        pass
    full = size_of(tmp_path)
    sql.run("DELETE FROM parents")
    sql.save(b"2")
    assert size_of(tmp_path) < full + (1 << 20) < 10 << 20


@pytest.mark.slow
def test_an_idle_node_gives_the_space_of_deleted_rows_back(tmp_path):
    async def scenario():
        async with opened(tmp_path, Sql(tmp_path / "state")) as group:
            await group.propose(b"INSERT INTO parents VALUES (1, zeroblob(6 << 20))")
            await group.snapshot()
            await group.propose(b"DELETE FROM parents")
            await until(lambda: size_of(tmp_path / "state") < 3 << 20)

    run(scenario(), 20)


@pytest.mark.slow
def test_entries_from_before_a_restart_count_towards_snapshot_entries(tmp_path):
    async def scenario():
        for life in range(2):
            async with opened(tmp_path, Sql(tmp_path / "state"), snapshot_entries=20, catch_up_entries=1) as group:
                for _ in range(10):
                    await group.propose(b"SELECT 1")
                await until(lambda life=life: not life or group.status().first_index > 10)

    run(scenario(), 20)


@pytest.mark.slow
def test_snapshot_seconds_triggers_a_snapshot_for_entries_from_before_a_restart(tmp_path):
    async def scenario():
        async with opened(tmp_path, Sql(tmp_path / "state")) as group:
            await group.propose(b"SELECT 1")
        async with opened(tmp_path, Sql(tmp_path / "state"), snapshot_seconds=0.01, catch_up_entries=1) as group:
            await until(lambda: group.status().first_index > 1)

    run(scenario(), 20)


@pytest.mark.slow
def test_full_state_copies_from_backup_and_restore_are_removed_afterwards(tmp_path, monkeypatch):
    monkeypatch.setattr(state_files, "KEPT_SECONDS", 0.05)
    monkeypatch.setattr(making, "KEPT_SECONDS", 0.05)

    async def scenario():
        async with opened(tmp_path, Sql(tmp_path / "state")) as group:
            await group.propose(b"INSERT INTO parents VALUES (1, zeroblob(1 << 20))")
            before = size_of(tmp_path / "data")
            await save(group, tmp_path / "backup")
            await until(lambda: size_of(tmp_path / "data") < before + (1 << 19))
        home = restored(tmp_path)
        async with opened(home, Sql(home / "state")) as group:
            await group.propose(b"DELETE FROM parents")
            await until(lambda: size_of(home / "data") < 1 << 19)

    run(scenario(), 20)


@pytest.mark.slow
@pytest.mark.parametrize("by_snapshot", [False, True])
@pytest.mark.parametrize("kind", KINDS.values(), ids=KINDS)
def test_older_program_refuses_a_state_or_snapshot_of_a_newer_version(tmp_path, kind, by_snapshot):
    class Program(kind):
        versions = Versions(newest=2)
        version = property(lambda self: 1 + self.sum("version"))

    class Older(Program):
        versions = Versions(newest=1)

    async def scenario():
        async with opened(tmp_path, Program(tmp_path / "state")) as group:
            await group.propose(b"version 1")
            await save(group, tmp_path / "backup")
        home = restored(tmp_path) if by_snapshot else tmp_path
        with pytest.raises(NewerVersionError):
            async with opened(home, Older(home / "state")):
                pass

    run(scenario(), 20)


@pytest.fixture
def rocks(tmp_path):
    pytest.importorskip("rocksdict")
    with closing(KINDS["rocksdb"](tmp_path)) as machine:
        yield machine


@pytest.mark.parametrize("is_saved", [False, True])
def test_rocksdb_pairs_read_the_same_before_and_after_a_save(rocks, is_saved):
    pairs, value = rocks.pairs, bytearray(b"1")
    pairs.put(b"a", value)
    pairs.put(b"b", b"1")
    if is_saved:
        rocks.save(b"1")
    value[0] = 0
    items = pairs.items()
    assert next(items) == (b"a", b"1")
    pairs.put(b"b", b"2")
    assert list(items) == [(b"b", b"1")]


def test_rocksdb_key_value_view_obtained_before_a_snapshot_install_shows_the_installed_data(rocks):
    kept = rocks.pairs
    rocks.rebuild(SimpleNamespace(saved=b"1"), [(b"a", b"1")])
    kept.put(b"b", kept.get(b"a"))
    assert list(kept.items()) == list(rocks.pairs.items()) == [(b"a", b"1"), (b"b", b"1")]


def test_rocksdb_gives_the_space_of_deleted_pairs_back(rocks, tmp_path):
    for value in (bytes(1 << 20), None):
        for key in range(20):
            rocks.pairs.put(bytes([key]), value) if value else rocks.pairs.delete(bytes([key]))
            rocks.save(b"1")
    while rocks.reclaim_space():
        pass
    run(until(lambda: size_of(tmp_path) < 2 << 20), 20)
