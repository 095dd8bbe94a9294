"""A SqliteStateMachine warns of requests that are unsafe to replicate."""

import sqlite3
from contextlib import closing

import pytest

from pyraft.host import Request, SqliteStateMachine


class Script(SqliteStateMachine):
    schema = """
        PRAGMA foreign_keys = ON;
        CREATE TABLE IF NOT EXISTS parent (id INTEGER PRIMARY KEY);
        CREATE TABLE IF NOT EXISTS child (parent REFERENCES parent DEFERRABLE INITIALLY DEFERRED);
        CREATE TEMP TABLE seen (name);
    """

    def apply_request(self, connection, request):
        try:
            for statement in request.data.decode().split(";"):
                connection.execute(statement).fetchall()
        except sqlite3.Error as error:
            return str(error).encode()
        return b"done"


REQUESTS = {
    "PRAGMA case_sensitive_like=ON": (b"done", "PRAGMA case_sensitive_like. That is undone", "set_up_connection"),
    "PRAGMA recursive_triggers=ON": (b"done", "PRAGMA recursive_triggers", "set_up_connection"),
    "CREATE TEMP VIEW v AS SELECT 1": (b"done", "TEMP table, view", "set_up_connection"),
    "INSERT INTO seen VALUES (1)": (b"done", "TEMP table", "set_up_connection"),
    "ATTACH ':memory:' AS more": (
        b"a request cannot ATTACH: no snapshot would have that database",
        "set_up_connection",
    ),
    "INSERT INTO child VALUES (1)": (b"FOREIGN KEY constraint failed", "reply_to_violation"),
    "SELECT last_insert_rowid()": (b"done", "before it has inserted"),
    "PRAGMA table_info(child)": (b"done",),
    "PRAGMA query_only=ON; PRAGMA query_only=OFF": (b"done",),
    "CREATE TEMP TABLE t (a); DROP TABLE t": (b"done",),
    "INSERT INTO parent VALUES (NULL); INSERT INTO child VALUES (last_insert_rowid())": (b"done",),
}


@pytest.mark.parametrize("sql", REQUESTS)
def test_sql_request_that_is_unsafe_to_replicate_logs_one_warning_even_if_repeated(sql, tmp_path, caplog):
    reply, *words = REQUESTS[sql]
    with closing(Script(tmp_path)) as machine:
        assert machine.apply([Request(index, 1, sql.encode()) for index in (1, 2)]) == [reply, reply]
    assert [record.levelname for record in caplog.records] == ["WARNING"] * bool(words)
    assert all(word in caplog.text for word in words)
