"""A SqliteStorage in a virtual machine's shared folder, which may be unable to map files or to sync directories."""

import errno
import os
import shutil
import sqlite3
import sys
from functools import partial
from unittest.mock import Mock

import pytest

from pyraft import Ready, StorageError
from pyraft.io import SqliteStorage, StorageDamagedError
from raftpb import Entry, HardState

pytestmark = pytest.mark.posix


class Unmapped(sqlite3.Connection):
    """Fails where SQLite would map the index of its write-ahead log. The log's writable connections need no index."""

    code = sqlite3.SQLITE_IOERR_SHMMAP

    def __init__(self, name, *arguments, **options):
        super().__init__(name, *arguments, **options)
        self.maps = name.endswith("mode=ro")

    def execute(self, *arguments):
        if not self.maps:
            return super().execute(*arguments)
        super().execute("PRAGMA user_version").close()  # SQLite creates its side files before it fails.
        error = sqlite3.OperationalError("disk I/O error")
        error.sqlite_errorcode = self.code
        raise error


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """Has a log of one entry in `stopped`, and one in `killed`."""
    monkeypatch.setattr(sqlite3, "connect", partial(sqlite3.connect, factory=Unmapped))
    with SqliteStorage(tmp_path / "stopped" / "log", create=True) as storage:
        entry = Entry(term=1, index=1, data=b"precious")
        storage.save(Ready(entries=[entry], hard_state=HardState(1, 1, 1), must_sync=True))
        shutil.copytree(tmp_path / "stopped", tmp_path / "killed")
    return tmp_path


@pytest.mark.parametrize("end", ["stopped", "killed"])
def test_storage_opens_again_without_shared_mappings(folder, end):
    with SqliteStorage(folder / end / "log") as storage:
        assert storage.last_index() == 1


@pytest.mark.parametrize("size", [0, 32, 56], ids=["empty", "header", "part of a frame"])
def test_storage_opens_without_shared_mappings_after_a_killed_start(folder, size):
    (folder / "stopped" / "log-wal").write_bytes((folder / "killed" / "log-wal").read_bytes()[:size])
    with SqliteStorage(folder / "stopped" / "log") as storage:
        assert storage.last_index() == 1


@pytest.mark.parametrize("name", ["stopped/log", "killed/log-wal"])
def test_damaged_storage_is_refused_and_unchanged_without_shared_mappings(folder, name):
    file = folder / name
    file.write_bytes(file.read_bytes().replace(b"precious", b"previous"))
    before = {path: path.read_bytes() for path in file.parent.iterdir()}
    with pytest.raises(StorageDamagedError):
        SqliteStorage(file.with_name("log"))
    assert {path: path.read_bytes() for path in file.parent.iterdir()} == before


def test_check_is_not_repeated_after_another_error(folder, monkeypatch):
    monkeypatch.setattr(Unmapped, "code", sqlite3.SQLITE_IOERR_READ)
    with pytest.raises(StorageError, match="I/O error"):
        SqliteStorage(folder / "stopped" / "log")


@pytest.mark.skipif(sys.platform == "darwin", reason="macOS syncs with another call")
def test_error_names_a_file_system_that_cannot_sync_a_directory(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fsync", Mock(side_effect=OSError(errno.EINVAL, "Invalid argument")))
    with pytest.raises(StorageError, match=r"cannot sync .*; use a local disk"):
        SqliteStorage(tmp_path / "new" / "log", create=True)
