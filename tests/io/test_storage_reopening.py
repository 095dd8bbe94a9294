"""What the next start finds in the files of a SqliteStorage: after a close, a failed write, or a loss."""

import os
import shutil
import sqlite3
from contextlib import closing

import pytest
from test_storage_conversion import change
from test_storage_files import LARGE, MEMBERS, names, save, snapshot_files

from pyraft import NO_LIMIT, Ready, StorageError
from pyraft.io import SqliteStorage, StorageDamagedError, StorageMismatchError
from raftpb import ConfState, HardState

MANY_MEMBERS = ConfState(range(1, 5000))
"""Their record needs new pages of the database, even if the snapshot's data has a file of its own."""


@pytest.fixture
def path(tmp_path):
    """A closed storage with the entries 1 to 5."""
    with SqliteStorage(tmp_path / "live" / "log", create=True) as log:
        save(log, 1, 5)
    return tmp_path / "live" / "log"


@pytest.fixture
def connections(monkeypatch):
    """All connections to SQLite, the newest last. A test makes one fail by a pragma."""
    made, connect = [], sqlite3.connect
    monkeypatch.setattr(sqlite3, "connect", lambda *args, **options: made.append(connect(*args, **options)) or made[-1])
    return made


def copy_alone(path):
    return shutil.copy(path, path.parent.parent)


def claim(log):
    log.claim(1, "users")


def test_directory_in_place_of_the_file_is_refused_and_nothing_is_created(tmp_path):
    (tmp_path / "log").mkdir()
    with pytest.raises(StorageError, match="is a directory"):
        SqliteStorage(tmp_path / "log")
    assert names(tmp_path) == ["log"]


def test_system_error_at_opening_is_raised_as_a_storage_error_with_its_cause(tmp_path):
    (tmp_path / "log-lock").mkdir()
    with pytest.raises(StorageError, match="cannot open") as refusal:
        SqliteStorage(tmp_path / "log", create=True)
    assert isinstance(refusal.value.__cause__, OSError)


@pytest.mark.parametrize("has_mark", [False, True])
def test_file_of_a_newer_format_is_refused_with_advice_and_not_called_damaged(path, has_mark):
    change(path, "PRAGMA user_version = 4")
    with pytest.raises(StorageError, match=r"has format 4.* Use a newer one") as refusal:
        SqliteStorage(path if has_mark else copy_alone(path))
    assert not isinstance(refusal.value, StorageDamagedError)


@pytest.mark.parametrize("damage", ["PRAGMA user_version = 1", "DROP TABLE identity"])
def test_file_that_has_lost_its_format_or_its_identity_is_refused_as_damaged(path, damage):
    change(path, damage)
    with pytest.raises(StorageDamagedError, match="an older copy or another file"):
        SqliteStorage(path)


def test_database_without_tables_is_refused_beside_a_snapshot_file_which_is_kept(tmp_path):
    with closing(sqlite3.connect(tmp_path / "log")) as db:
        db.execute("PRAGMA journal_mode = WAL")
    (tmp_path / "log-snapshot-1").write_bytes(b"state")
    with pytest.raises(StorageDamagedError, match="see log-snapshot-1"):
        SqliteStorage(tmp_path / "log")
    assert snapshot_files(tmp_path) == ["log-snapshot-1"]


def test_database_copied_alone_from_a_reopened_storage_is_refused(path):
    with SqliteStorage(path) as log:
        save(log, 6, 6)
        copy = copy_alone(path)
    with pytest.raises(StorageDamagedError, match="was not closed"):
        SqliteStorage(copy)


@pytest.mark.parametrize("last_call", [SqliteStorage.last_index, claim, lambda log: save(log, 5, 5)])
def test_database_copied_alone_from_a_closed_storage_opens_whatever_the_last_call_was(path, last_call):
    with SqliteStorage(path) as log:
        last_call(log)
    with SqliteStorage(copy_alone(path), create=False) as log:
        assert log.last_index() == 5


def test_files_of_a_killed_node_have_its_last_vote_and_its_owner(path, tmp_path):
    with SqliteStorage(path) as log:
        claim(log)
        log.save(Ready(hard_state=HardState(2, 3, 5), must_sync=True))
        shutil.copytree(path.parent, tmp_path / "killed", ignore=shutil.ignore_patterns("log-lock"))
    with SqliteStorage(tmp_path / "killed" / "log") as log:
        assert log.initial_state()[0] == HardState(2, 3, 5)
        with pytest.raises(StorageMismatchError):
            log.claim(2, "users")


@pytest.mark.parametrize("write", [claim, SqliteStorage.close])
def test_files_that_have_lost_a_claim_or_the_write_of_close_are_refused(path, write, tmp_path):
    with SqliteStorage(path) as log:
        for name in ("log", "log-wal"):
            shutil.copy(path.with_name(name), tmp_path)
        write(log)
        shutil.copy(path.with_name("log-synced"), tmp_path)
    with pytest.raises(StorageDamagedError, match="were acknowledged"):
        SqliteStorage(tmp_path / "log")


@pytest.mark.parametrize(("keep", "indexes"), [(0, [5]), (100, [1, 2, 3, 4, 5])])
def test_reopened_storage_has_the_snapshot_and_the_entries_that_were_kept(path, keep, indexes):
    with SqliteStorage(path) as log:
        log.keep_snapshot(4, MEMBERS, b"state", keep)
    with SqliteStorage(path) as log:
        assert log.snapshot().data == b"state"
        assert [entry.index for entry in log.entries(log.first_index(), 6, NO_LIMIT)] == indexes


@pytest.mark.parametrize("write", [claim, lambda log: log.keep_snapshot(3, MEMBERS, b"state")])
def test_claim_or_snapshot_that_the_database_refuses_stops_the_storage_until_it_is_reopened(path, connections, write):
    with SqliteStorage(path) as log:
        connections[-1].execute("PRAGMA query_only = ON")
        for call in (write, SqliteStorage.last_index):
            with pytest.raises(StorageError, match="a write has failed"):
                call(log)
        connections[-1].execute("PRAGMA query_only = OFF")
    with SqliteStorage(path) as log:
        log.claim(2, "orders")
        assert (log.first_index(), log.last_index(), log.snapshot().data) == (1, 5, b"")


def test_large_snapshot_that_a_full_database_cannot_record_leaves_no_file(path, connections):
    with SqliteStorage(path) as log:
        connections[-1].execute("PRAGMA max_page_count = 1")
        with pytest.raises(StorageError, match="cannot store the snapshot"):
            log.keep_snapshot(3, MANY_MEMBERS, LARGE)
        assert snapshot_files(path.parent) == []


def test_close_after_a_snapshot_has_found_the_disk_full_writes_the_deferred_commit_index(path, connections):
    with SqliteStorage(path) as log:
        log.save(Ready(hard_state=HardState(1, 1, 4)))
        log.save(Ready(hard_state=HardState(1, 1, 5)), defer_commit=True)
        connections[-1].execute("PRAGMA max_page_count = 1")
        with pytest.raises(StorageError, match="the disk is full"):
            log.keep_snapshot(3, MANY_MEMBERS, b"state")
    with SqliteStorage(copy_alone(path), create=False) as log:
        assert log.initial_state()[0] == HardState(1, 1, 5)


def test_strict_storage_in_memory_refuses_a_second_owner():
    with SqliteStorage(":memory:") as log:
        claim(log)
        with pytest.raises(StorageMismatchError):
            log.claim(2, "users")


@pytest.mark.posix
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_storage_of_a_dead_process_opens_while_a_child_of_that_process_still_runs(path):
    (has_started, say_started), (may_end, say_end) = os.pipe(), os.pipe()
    if (node := os.fork()) == 0:
        try:
            os.close(say_end)
            log = SqliteStorage(path)
            save(log, 6, 6)
            if os.fork() == 0:
                os.write(say_started, b"!")
                os.read(may_end, 1)
        finally:
            os._exit(0)
    os.close(say_started)
    try:
        os.waitpid(node, 0)
        assert os.read(has_started, 1) == b"!"
        with SqliteStorage(path) as log:
            assert log.last_index() == 6
    finally:
        for fd in (has_started, may_end, say_end):
            os.close(fd)
