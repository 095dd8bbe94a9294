"""Requests of a SqliteStateMachine that overflow SQLite's page cache, or need its temporary files."""

import sqlite3
from contextlib import closing, suppress
from random import Random
from types import SimpleNamespace

import pytest
from disk_setup import killed
from real_hosts import cluster, run
from waiting import until

from examples.shardkv.shard.in_sqlite import SqliteDatabase
from pyraft.host import GroupOptions, Request, SqliteStateMachine

ROWS = 1500
FILL = "INSERT INTO rows VALUES " + ", ".join(f"({10 * row}, zeroblob(3000))" for row in range(ROWS))


class Statements(SqliteStateMachine):
    schema = "CREATE TABLE IF NOT EXISTS rows (id INTEGER PRIMARY KEY, data);"

    def apply_request(self, connection, request):
        with suppress(sqlite3.IntegrityError):
            connection.executescript(request.data.decode())
        return b""

    def commit(self, script, saved):
        self.apply([Request(1, 1, script.encode())])
        self.save(saved)


def spill_pages(machine):
    return machine.connection.execute("PRAGMA cache_spill").fetchone()[0]


@pytest.mark.slow
@pytest.mark.parametrize("ending", [", (10, 'a duplicate')", "; ROLLBACK"], ids=["failed statement", "rollback"])
def test_a_kill_loses_no_commit_after_a_request_that_is_undone_and_larger_than_the_cache(tmp_path, ending):
    ids = Random(1).sample([id for id in range(10 * ROWS) if id % 10], 2000)
    with closing(Statements(tmp_path / "state")) as machine:
        machine.commit(FILL, b"filled")
        machine.commit("INSERT INTO rows VALUES " + ", ".join(f"({id}, '')" for id in ids) + ending, b"undone")
        machine.commit("DELETE FROM rows WHERE id = 10", b"last")
        with closing(Statements(killed(tmp_path / "state", tmp_path / "killed"))) as reopened:
            assert reopened.saved() == b"last"
            assert reopened.connection.execute("SELECT count(*) FROM rows").fetchone() == (ROWS - 1,)


@pytest.mark.parametrize(("version", "spills"), [((3, 50, 1), False), ((3, 50, 2), True)])
def test_an_old_sqlite_spills_only_while_a_state_is_rebuilt(tmp_path, monkeypatch, version, spills):
    monkeypatch.setattr(sqlite3, "sqlite_version_info", version)
    with closing(Statements(tmp_path)) as machine:
        assert (spill_pages(machine) > 0) == spills
        found = []
        machine.rebuild(SimpleNamespace(saved=b"1"), lambda new: found.extend(*new.execute("PRAGMA cache_spill")))
        assert found[0] > 0
        assert (spill_pages(machine) > 0) == spills


def test_a_shard_spills_at_the_size_of_its_cache(tmp_path):
    with closing(SqliteDatabase(tmp_path)) as shard:
        assert 0 < spill_pages(shard) <= 2048


@pytest.mark.slow
@pytest.mark.parametrize(("value", "pages"), [("OFF", 0), ("5000", 5000)])
@pytest.mark.parametrize("place", ["schema", "set_up_connection"])
def test_an_applications_cache_spill_holds_also_after_a_snapshot_from_the_leader(tmp_path, place, value, pages):
    pragma = f"PRAGMA cache_spill={value}"

    class Own(Statements):
        schema = Statements.schema + (pragma if place == "schema" else "")

        def set_up_connection(self, connection):
            if place == "set_up_connection":
                connection.execute(pragma)

    options = GroupOptions(snapshot_entries=2, catch_up_entries=1, slow_follower_bytes=0)

    async def scenario(leader, joiner):
        async with cluster(tmp_path, size=1, spare=1) as nodes:
            group = await nodes.hosts[1].open_group("main", leader, options=options)
            for id in range(5):
                await group.propose(b"INSERT INTO rows VALUES (%d, '')" % id)
            await group.snapshot()
            joined = await (await nodes.start(2)).open_group("main", joiner, options=options)
            await group.change(learners={2: nodes.addresses[2]})
            await until(lambda: joiner.connection is not first_connection)
            await joined.propose(b"PRAGMA foreign_keys=OFF")  # makes the request restore the connection's settings

    with closing(Own(tmp_path / "leader")) as leader, closing(Own(tmp_path / "joiner")) as joiner:
        first_connection = joiner.connection
        assert spill_pages(joiner) == pages
        run(scenario(leader, joiner))
        assert (spill_pages(leader), spill_pages(joiner)) == (pages, pages)


@pytest.mark.parametrize(
    ("code", "advice"),
    [(sqlite3.SQLITE_IOERR_GETTEMPPATH, "/tmp.*SQLITE_TMPDIR"), (sqlite3.SQLITE_IOERR_WRITE, "check the disk")],
)
def test_the_failure_of_a_request_tells_a_missing_temporary_directory_from_a_bad_disk(tmp_path, code, advice):
    """The statement's rows raise the error, because SQLite itself does so only below a read-only root."""

    def rows():
        yield (1,)
        error = sqlite3.OperationalError("disk I/O error")
        error.sqlite_errorcode = code
        raise error

    class Failing(Statements):
        def apply_request(self, connection, request):
            connection.executemany("INSERT INTO rows VALUES (?, '')", rows())

    with closing(Failing(tmp_path)) as machine, pytest.raises(RuntimeError, match=advice):
        machine.commit("", b"")
