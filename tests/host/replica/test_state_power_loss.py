"""A durable SQLite state survives a power failure, also one that follows a failed sync."""

import errno
import os
import sqlite3
from contextlib import closing, suppress
from functools import partial
from unittest.mock import Mock

import pytest
from needs import needs_recorder
from power_cuts import PowerCuts, acknowledge

from pyraft.host import Request, SqliteStateMachine
from pyraft.util import native

pytestmark = [pytest.mark.long, needs_recorder]


class Rows(SqliteStateMachine):
    schema = "CREATE TABLE IF NOT EXISTS rows (number INTEGER PRIMARY KEY, data BLOB)"

    def apply_request(self, connection, request):
        connection.execute("INSERT INTO rows VALUES (?, ?)", (request.index, request.data))
        return b""


def apply(count, data, root):
    machine = Rows(root / "state")
    last = int(machine.saved() or 0)
    capture = machine.capture()  # keeps the commits in the write-ahead log
    for index in range(last + 1, last + 1 + count):
        machine.apply([Request(index, 1, data)])
        machine.save(b"%d" % index)
        machine.sync()
        acknowledge(index=index)
    return machine, capture


def check(root, acknowledged):
    with closing(Rows(root / "state")) as machine:
        (count,) = machine.connection.execute("SELECT count(*) FROM rows").fetchone()
        assert count == int(machine.saved() or 0) >= acknowledged.get("index", 0)


@pytest.mark.parametrize(("rows", "row_bytes"), [(3, 0), (1, 1_200_000)])
def test_state_that_is_synced_after_a_failed_sync_stays(rows, row_bytes):
    PowerCuts(check).after_each("failed sync", partial(apply, rows, b"x" * row_bytes), then=partial(apply, 1, b""))


def apply_and_close(root):
    class Tuned(Rows):
        def set_up_connection(self, connection):
            connection.execute("PRAGMA synchronous=OFF")

    with closing(Tuned(root / "state")) as machine:
        machine.apply([Request(1, 1, b"")])
        machine.save(b"1")


def test_state_survives_a_power_failure_while_it_closes_although_synchronous_is_turned_off():
    PowerCuts(check, prepare=lambda root: Rows(root / "state").close()).during(apply_and_close)


@pytest.fixture
def other_connection(tmp_path):
    """A connection to a closed state in `tmp_path`, whose write-ahead log restarts at the next commit."""
    with closing(Rows(tmp_path)) as machine:
        connection = sqlite3.connect(machine.database_path(), isolation_level=None, timeout=0)
        connection.execute("PRAGMA wal_checkpoint")
    with closing(connection):
        yield connection


def test_state_opens_while_another_connection_writes(tmp_path, other_connection):
    other_connection.execute("BEGIN")
    other_connection.execute("INSERT INTO rows VALUES (1, NULL)")
    with closing(Rows(tmp_path)) as machine:
        other_connection.execute("COMMIT")
        assert machine.connection.execute("SELECT number FROM rows").fetchall() == [(1,)]


def test_start_undoes_no_commit_of_another_connection(tmp_path, other_connection, monkeypatch):
    def write_after_a_commit(fd, data, at, write_at=native.write_at):
        if data[:3] == b"\x37\x7f\x06":  # the magic number of a write-ahead log
            rewritten.append(at)
            with suppress(sqlite3.OperationalError):
                committed.extend(other_connection.execute("INSERT INTO rows VALUES (1, NULL) RETURNING number"))
        return write_at(fd, data, at)

    committed, rewritten = [], []
    monkeypatch.setattr(native, "write_at", write_after_a_commit)
    with closing(Rows(tmp_path)) as machine:
        assert machine.connection.execute("SELECT number FROM rows").fetchall() == committed
    assert rewritten == [0]


def test_start_warns_if_a_quota_stops_the_rewrite(tmp_path, other_connection, monkeypatch, caplog):
    monkeypatch.setattr(native, "write_at", Mock(side_effect=OSError(errno.EDQUOT, "Disk quota exceeded")))
    Rows(tmp_path).close()
    assert "rewritten only in part" in caplog.text


@pytest.mark.parametrize("is_nearly_full", [True, False], ids=["nearly full", "unknown space"])
def test_start_leaves_the_write_ahead_log_alone_on_a_nearly_full_disk(
    tmp_path, other_connection, monkeypatch, caplog, is_nearly_full
):
    """A copy-on-write file system would use up its free space for the rewritten blocks."""
    (wal,) = tmp_path.glob("*-wal")
    os.utime(wal, (0, 0))
    monkeypatch.setattr(native, "free_bytes", lambda _: 2 * wal.stat().st_size if is_nearly_full else None)
    with closing(Rows(tmp_path)):
        assert (wal.stat().st_mtime == 0) is is_nearly_full
    assert ("too full to rewrite" in caplog.text) is is_nearly_full
