"""A file of SqliteStorage in format 0 or 1 is converted only if it is complete, and a failure leaves it as it was."""

import os
import sqlite3
import struct
from contextlib import closing
from functools import partial
from zlib import crc32

import pytest
from test_storage_conversion import assert_whole, change, write_old
from test_storage_files import LARGE, snapshot_files

from pyraft import StorageError
from pyraft.disk.files import DiskFiles
from pyraft.io import SqliteStorage, StorageDamagedError, StorageLockedError


def fail_at(monkeypatch, words, code, text):
    """Let SQLite fail at each statement that contains `words`."""

    class Failing(sqlite3.Connection):
        def execute(self, statement, *parameters):
            if words in statement:
                error = sqlite3.OperationalError(text)
                error.sqlite_errorcode = code
                raise error
            return super().execute(statement, *parameters)

    monkeypatch.setattr(sqlite3, "connect", partial(sqlite3.connect, factory=Failing))


@pytest.mark.parametrize(("format", "writes"), [(0, 0), (1, 7)])
def test_old_file_with_one_write_less_than_its_mark_counts_is_refused(format, writes, tmp_path):
    path = write_old(tmp_path, format)
    (tmp_path / "log-synced").write_bytes(struct.pack("!QI", writes + 1, crc32(b"%d" % (writes + 1))))
    with pytest.raises(StorageDamagedError, match=f"it has {writes} writes, but log-synced counts {writes + 1}"):
        SqliteStorage(path)


@pytest.mark.parametrize("format", [0, 1])
def test_old_mark_with_a_wrong_checksum_does_not_prevent_the_conversion(format, tmp_path):
    path = write_old(tmp_path, format)
    (tmp_path / "log-synced").write_bytes(struct.pack("!QI", 99, 0))
    assert_whole(path, format)


def test_lost_old_file_is_not_replaced_by_a_new_one_while_its_mark_remains(tmp_path):
    write_old(tmp_path, 1).unlink()
    with pytest.raises(StorageDamagedError, match="see log-synced"):
        SqliteStorage(tmp_path / "log", create=True)


def test_old_file_that_another_connection_has_read_is_refused_without_a_report_of_its_conversion(tmp_path, caplog):
    with closing(sqlite3.connect(path := write_old(tmp_path, 1))) as db:
        db.execute("SELECT * FROM entry").fetchall()
        with pytest.raises(StorageLockedError):
            SqliteStorage(path)
    assert not caplog.records


def test_read_error_in_an_old_file_is_reported_as_such_and_not_as_damage(tmp_path, monkeypatch):
    path = write_old(tmp_path, 1)
    fail_at(monkeypatch, "FROM entry", sqlite3.SQLITE_IOERR_READ, "disk I/O error")
    with pytest.raises(StorageError, match="disk I/O error") as refusal:
        SqliteStorage(path)
    assert not isinstance(refusal.value, StorageDamagedError)


@pytest.mark.parametrize(("code", "files"), [(sqlite3.SQLITE_FULL, []), (sqlite3.SQLITE_IOERR, ["log-snapshot-1"])])
def test_failed_conversion_removes_its_snapshot_file_only_if_the_disk_was_full(code, files, tmp_path, monkeypatch):
    """After any other error, the commit may have succeeded, and the log then needs the file."""
    path = write_old(tmp_path, 1, len(LARGE))
    with monkeypatch.context() as patch:
        fail_at(patch, "COMMIT", code, "the commit has failed")
        with pytest.raises(StorageError, match="the commit has failed"):
            SqliteStorage(path)
    assert snapshot_files(tmp_path) == files
    assert_whole(path, 1, len(LARGE))


@pytest.mark.posix
def test_old_file_that_cannot_grow_keeps_its_format_although_a_side_file_would_fit(tmp_path):
    import resource

    change(path := write_old(tmp_path, 1), "CREATE TABLE mine AS SELECT zeroblob(1 << 20)")
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (os.path.getsize(path), limits[1]))
    try:
        with pytest.raises(StorageError):
            SqliteStorage(path)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert change(path, "PRAGMA user_version") == [(1,)]
    assert_whole(path, 1)


def test_conversion_reuses_the_space_of_a_snapshot_file_that_a_killed_conversion_has_left(tmp_path, monkeypatch):
    def free(_):
        return len(LARGE) * 3 // 2 - sum(file.stat().st_size for file in tmp_path.glob("log-snapshot-*"))

    path = write_old(tmp_path, 1, len(LARGE))
    (tmp_path / "log-snapshot-1").write_bytes(LARGE)
    monkeypatch.setattr(DiskFiles, "free", free)
    assert_whole(path, 1, len(LARGE))


def test_converted_file_keeps_no_copy_of_the_old_snapshot_and_hard_state(tmp_path):
    assert_whole(path := write_old(tmp_path, 1), 1)
    assert change(path, "SELECT name FROM sqlite_master WHERE name = 'state'") == []
