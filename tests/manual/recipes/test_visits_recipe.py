"""examples/visits.py: its database is tied to its log, and its snapshots can be installed."""

import shutil
import sqlite3
import threading
from contextlib import asynccontextmanager, closing, suppress

import pytest
from virtual_time import run

from examples import visits as example
from examples.visits import Visits
from pyraft.host import Host, HostOptions, NotServedError, Request


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@asynccontextmanager
async def started(data_dir="data", database="visits.db", kind=Visits):
    visits = kind(database)
    options = HostOptions(cluster="c", node=1, founders={1: "127.0.0.1:1"}, listen="127.0.0.1:0", data_dir=data_dir)
    with closing(visits.db):
        async with await Host.open(options) as host:
            group = await host.open_group("visits", visits)
            await visits.check_history(group)
            yield host, group, visits


def pages_of(visits):
    return [page for (page,) in visits.db.execute("SELECT page FROM visits")]


def visit(*pages, snapshot=False, **places):
    """Start the node, propose the pages, and return those in the database."""

    async def main():
        async with started(**places) as (_, group, visits):
            for page in pages:
                await group.propose(page)
            if snapshot:
                await group.snapshot()
            return pages_of(visits)

    return run(main())


def check_refused(starts=1):
    for _ in range(starts):
        with pytest.raises(RuntimeError, match="another data_dir"):
            visit()


def test_example_counts_a_replayed_visit_once(capsys):
    run(example.main())
    assert capsys.readouterr().out == "first life:  1\nsecond life: 2\n"


def test_application_database_is_refused_at_every_start_after_the_raft_log_was_deleted(tmp_path):
    visit(b"a")
    shutil.rmtree("data")
    check_refused(starts=5)  # Each start makes the new log longer.
    (tmp_path / "visits.db").unlink()
    assert visit(b"b") == [b"b"]


def test_application_database_is_refused_if_the_raft_log_is_rolled_back_to_an_older_copy():
    visit(b"a")
    shutil.copytree("data", "copy")
    assert visit(b"b") == [b"a", b"b"]
    shutil.rmtree("data")
    shutil.copytree("copy", "data")
    check_refused()


def test_application_database_is_refused_with_the_longer_raft_log_of_another_cluster():
    visit(b"a", data_dir="other")
    visit(b"x", b"y", b"z", database="other.db")
    check_refused(starts=2)


@pytest.mark.parametrize("journal_mode", ["DELETE", "WAL"])
def test_restart_restores_the_database_from_its_snapshot_and_reapplies_later_entries(journal_mode):
    with closing(sqlite3.connect("visits.db")) as other:
        other.execute(f"PRAGMA journal_mode = {journal_mode}")
    visit(b"a", b"\xff", snapshot=True)
    visit(b"b")
    assert visit(b"c") == [b"a", b"\xff", b"b", b"c"]


def test_snapshot_taken_during_replay_installs_into_a_database_with_another_page_size():
    requests = [Request(index, 1, b"%d" % index) for index in (3, 4, 5)]
    with closing(sqlite3.connect("other.db")) as db:
        db.executescript("PRAGMA page_size = 8192; PRAGMA journal_mode = WAL")
    before, restarted, other = Visits("visits.db"), Visits("visits.db"), Visits("other.db")
    with closing(before.db), closing(restarted.db), closing(other.db):
        run(before.apply(requests[:2]))
        run(restarted.apply(requests[:1]))
        other.install(restarted.capture()())
        run(other.apply(requests[1:]))
        assert pages_of(other) == [b"3", b"4", b"5"]
        assert other.applied() == (5, other.log_checksum)


@pytest.mark.parametrize("repeated", ["write", "install"])
def test_repeated_attempt_waits_for_a_commit_that_is_still_under_way(repeated):
    requests, has_begun = [Request(3, 1, b"a")], threading.Event()
    slow, retry = Visits("visits.db"), Visits("visits.db")
    retry.db.execute("PRAGMA journal_mode = WAL")  # Readers do not wait for writers, as on a server.
    empty, statements = retry.capture()(), []
    retry.db.set_trace_callback(lambda sql: (statements.append(sql), sql.startswith("BEGIN") and has_begun.set()))
    call = (lambda: retry.write(requests)) if repeated == "write" else (lambda: retry.install(empty))
    with closing(slow.db), closing(retry.db):
        slow.store([b"a"], 3, 0)
        thread = threading.Thread(target=call)
        thread.start()
        assert has_begun.wait(30)
        slow.db.commit()
        thread.join()
        assert pages_of(retry) == ([b"a"] if repeated == "write" else [])
        assert statements[0] == "BEGIN IMMEDIATE"


@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest.mark.parametrize("next_call", ["propose", "snapshot"])
def test_node_stops_if_its_database_has_lost_a_commit_and_its_restart_writes_it_again(has_snapshot, next_call):
    async def main():
        async with started() as (host, group, visits):
            await group.propose(b"a")
            if has_snapshot:
                await group.snapshot()
            with closing(sqlite3.connect(":memory:")) as older:
                visits.db.backup(older)
                await group.propose(b"b")
                older.backup(visits.db)
            with suppress(NotServedError):
                await (group.propose(b"c") if next_call == "propose" else group.snapshot())
            return host.failure.done()

    has_stopped = run(main())
    assert visit()[:2] == [b"a", b"b"]
    assert has_stopped


@pytest.mark.parametrize(
    ("error", "is_plain", "overlaps", "stops"),
    [
        (sqlite3.OperationalError, False, False, True),
        (OSError, False, True, False),
        (OSError, True, False, False),
        (OSError, True, True, True),
    ],
)
def test_error_while_capturing_stops_the_host_unless_it_is_an_os_error_for_which_the_group_has_paused(
    error, is_plain, overlaps, stops
):
    class Down(Visits):
        encodes_while_applying = overlaps

        def capture(self):
            raise error("the database is down")

    if is_plain:
        Down.captures_in_thread, Down.apply = False, lambda _, requests: [b""] * len(requests)
        Down.check_history = lambda _, group: group.read()

    async def main():
        async with started(kind=Down) as (host, group, _):
            await group.propose(b"a")
            with pytest.raises(NotServedError):
                await group.snapshot()
            assert host.failure.done() == stops

    run(main())
