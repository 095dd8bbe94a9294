"""The advice on a host's state machines, groups and threads holds through the fault that it is about."""

import asyncio
import sqlite3
from contextlib import closing

import pytest
from code_blocks import code_of
from disk_setup import killed
from host_cluster import Notebook
from virtual_hosts import address, play

from pyraft.host import GroupError, NotServedError, Request, SqliteStateMachine, Versions

INSERT = 'connection.execute("INSERT INTO names VALUES (?)", (request.data,))'


def printed_machine(constraint, earlier_statement):
    """Return the printed class with a cache, extended so that a name needs an invitation."""
    code = code_of("docs/host/state-machines.md", "cached.py")
    assert code.count(INSERT) == 1
    names = {}
    exec(code.replace(INSERT, f"{earlier_statement}; {INSERT}"), names)

    class Invited(names["CachedUsernames"]):
        schema = f"""
            CREATE TABLE IF NOT EXISTS invited (name BLOB PRIMARY KEY);
            CREATE TABLE IF NOT EXISTS fees (amount);
            CREATE TABLE IF NOT EXISTS names (name BLOB REFERENCES invited {constraint});
        """

        def set_up_connection(self, connection):
            connection.execute("PRAGMA foreign_keys = ON")

    return Invited


@pytest.mark.parametrize("constraint", ["", "DEFERRABLE INITIALLY DEFERRED"], ids=["immediate", "deferred"])
def test_refused_request_leaves_nothing_in_the_tables_or_the_cache(constraint, tmp_path):
    make = printed_machine(constraint, 'connection.execute("INSERT INTO fees VALUES (5)")')
    with closing(make(tmp_path)) as running:
        running.apply([Request(1, 1, b"ada")])
        running.save(b"1")
    with closing(make(tmp_path)) as restarted:
        assert restarted.connection.execute("SELECT * FROM fees").fetchall() == []
        assert running.taken == restarted.taken == set()


@pytest.mark.slow
@pytest.mark.skipif(sqlite3.sqlite_version_info >= (3, 50, 2), reason="this SQLite undoes spilled pages safely")
@pytest.mark.parametrize("spills", [False, True], ids=["default", "cache_spill=1"])
def test_commit_after_a_request_that_the_host_undoes_outlives_a_kill_only_without_cache_spill(tmp_path, spills):
    class NeverRollsBack(SqliteStateMachine):
        schema = """
            CREATE TABLE IF NOT EXISTS owners (id INTEGER PRIMARY KEY);
            CREATE TABLE IF NOT EXISTS accounts (
                id INTEGER PRIMARY KEY, about, amount, owner REFERENCES owners DEFERRABLE INITIALLY DEFERRED
            );
        """

        def set_up_connection(self, connection):
            connection.execute("PRAGMA foreign_keys = ON")
            if spills:
                connection.execute("PRAGMA cache_spill = 1")

        def apply_request(self, connection, request):
            for statement in request.data.decode().split(";"):
                connection.execute(statement)
            return b""

        def commit(self, index, script):
            self.apply([Request(index, 1, script.encode())])
            self.save(b"%d" % index)
            self.sync()

    rows = ", ".join(f"({id}, zeroblob(3000), 0, NULL)" for id in range(2500))
    with closing(NeverRollsBack(tmp_path / "state")) as machine:
        machine.commit(1, f"INSERT INTO accounts VALUES {rows}")
    with (
        closing(NeverRollsBack(tmp_path / "state")) as machine,
        closing(sqlite3.connect(f"{machine.database_path().as_uri()}?mode=ro", uri=True)) as report,
    ):
        report.executescript("BEGIN; SELECT count(*) FROM accounts")  # A reader holds up the checkpoint.
        machine.commit(2, "UPDATE accounts SET amount = 7; UPDATE accounts SET amount = 8, owner = 1 WHERE id > 100")
        machine.commit(3, "UPDATE accounts SET amount = amount + 1 WHERE id = 1")
        copy = killed(tmp_path / "state", tmp_path / "killed")
    with closing(NeverRollsBack(copy)) as restarted:
        [(total,)] = restarted.connection.execute("SELECT sum(amount) FROM accounts")
        assert (restarted.saved(), total) == ((b"1", 0) if spills else (b"3", 1))


@pytest.mark.parametrize("uses_versions", [True, False], ids=["versions", "announce"])
def test_old_code_that_returns_misreads_a_new_kind_of_request_unless_a_version_stops_it(uses_versions):
    class Old(Notebook):
        versions = Versions(newest=1)
        version = 1

        def apply(self, requests):
            for request in requests:
                if requested := self.versions.requested(request.data):
                    self.version = requested
                else:
                    self.lines += self.decode(request.data)
            return [b""] * len(requests)

        def decode(self, data):
            return [data]

    class New(Old):
        versions = Versions(newest=2 if uses_versions else 1)

        def decode(self, data):
            return data.split(b",")

    async def scenario(hosts):
        hosts.make_notebook = New
        await hosts.start_all("main")
        await hosts.lead(1)
        if uses_versions:
            assert await hosts.on(1, hosts.group(1).upgrade()) == 2
        else:
            for id in (1, 2, 3):
                hosts.group(id).announce("batches", 1)
            await hosts.until(lambda: hosts.group(1).supported("batches") == 1)
        await hosts.propose(1, b"a,b")
        hosts.kill(3)
        hosts.make_notebook = Old
        if uses_versions:
            with pytest.raises(GroupError, match="NewerVersionError"):
                await hosts.start(3, "main")
            hosts.kill(3)
            hosts.make_notebook = New
        await hosts.start(3, "main")
        assert await hosts.serves(3)
        assert await hosts.read(1) == [b"a", b"b"]
        assert await hosts.read(3) == ([b"a", b"b"] if uses_versions else [b"a,b"])

    play(scenario)


def test_founders_of_the_cluster_join_a_group_of_other_nodes_without_creating_a_second_one():
    async def scenario(hosts):
        for id in range(1, 6):
            await hosts.start(id, "main")
        await hosts.lead(1)
        await hosts.on(1, hosts.group(1).change(add={4: address(4), 5: address(5)}))
        for id in (3, 4, 5):
            await hosts.open_group(id, "orders", founders=[3, 4, 5])
        await hosts.lead(4, "orders")
        await hosts.propose(4, b"first", "orders")

        for id in (1, 2):
            await hosts.open_group(id, "orders", founders=[])
        for _ in range(3):
            with pytest.raises(NotServedError):
                await hosts.propose(1, b"too early", "orders")
        await hosts.on(4, hosts.group(4, "orders").change(add={1: address(1), 2: address(2)}))
        await hosts.propose(1, b"second", "orders")
        for id in range(1, 6):
            assert await hosts.read(id, "orders") == [b"first", b"second"]

    play(scenario)


@pytest.mark.parametrize("raises", [True, False])
def test_replica_gets_a_request_after_a_local_failure_only_if_apply_raises(raises):
    """other-libraries.md, "Differences from braft"."""

    class Failing(Notebook):
        is_full = False

        def apply(self, requests):
            if not self.is_full:
                return super().apply(requests)
            if raises:
                raise OSError("the disk is full")
            return [b"error"] * len(requests)

    async def scenario(hosts):
        hosts.make_notebook = Failing
        await hosts.start_all("main")
        await hosts.lead(1)
        hosts.notebooks[3, "main"].is_full = True
        await hosts.propose(1, b"acknowledged")
        await asyncio.sleep(1)
        hosts.notebooks[3, "main"].is_full = False
        if raises:
            hosts.kill(3)
            await hosts.start(3, "main")
        assert await hosts.serves(3)
        assert await hosts.read(3) == ([b"acknowledged"] if raises else [])

    play(scenario)
