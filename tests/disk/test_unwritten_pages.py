"""After a failed sync of new blocks, ext4 on Linux 6.12 loses all writes to them until their pages leave the cache."""

import errno
import os
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from functools import partial
from unittest.mock import Mock, patch

import pytest
from disk_setup import SegmentsPlace, SqlitePlace, contents, entries, group, reopened, scratch

from pyraft import StorageError
from pyraft.disk.directory import DataDirectoryError
from pyraft.disk.interface import Write
from pyraft.io import SqliteStorage

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has this fault")


class Cache:
    """Turns the unwritten end of one file into zeros when it is evicted, whatever was written there meanwhile."""

    path = None

    def fail_sync(self, path, begin=None):
        self.path, self.begin = path, path.stat().st_size if begin is None else begin

    def advise(self, fd, offset, length, advice):
        is_the_file = self.path and os.path.samestat(os.fstat(fd), self.path.stat())
        if is_the_file and offset <= self.begin and (length, advice) == (0, os.POSIX_FADV_DONTNEED):
            self.evict()

    def evict(self):
        if self.path:
            size = self.path.stat().st_size
            os.truncate(self.path, self.begin)
            os.truncate(self.path, size)
            self.path = None


@pytest.fixture
def cache(monkeypatch):
    cache = Cache()
    monkeypatch.setattr(os, "posix_fadvise", cache.advise)
    return cache


@pytest.fixture
def home():
    with scratch() as home:
        yield home


def append(log, index, *, sync=True):
    log.commit([Write(1, entries(index, index, size=5000), sync=sync)])
    return contents(log)


def test_segments_keep_every_frame_that_a_start_has_found_and_all_later_ones(home, cache):
    place = SegmentsPlace(home / "node")
    with closing(place.open()) as log:
        log.commit([group(1)])
        for index in (1, 2, 3):
            found = append(log, index, sync=False)
        place = place.kill(home)
    (segment,) = place.directory.glob("raft.segments/*.log")
    cache.fail_sync(segment, 4096)
    with closing(place.open()) as log:
        assert contents(log) == found
        acknowledged = append(log, 4)
    cache.evict()
    assert reopened(place) == acknowledged


@pytest.fixture
def killed(home):
    """The place of a SQLite log with a write-ahead log, and its contents."""
    place = SqlitePlace(home / "node")
    with closing(place.open()) as log:
        log.commit([group(1)])
        acknowledged = append(log, 1)
        return place.kill(home), acknowledged


def test_sqlite_log_keeps_its_commits_if_the_checkpoint_of_the_last_process_has_failed(killed, cache):
    place, _ = killed
    cache.fail_sync(place.directory / "raft.db")
    with closing(place.open()) as log:
        acknowledged = append(log, 2)
    cache.evict()
    assert reopened(place) == acknowledged


def test_sqlite_log_keeps_its_commits_if_the_next_start_fails_too(killed, cache):
    place, acknowledged = killed
    cache.fail_sync(place.directory / "raft.db")
    failure = OSError(errno.EIO, "I/O error")
    with patch("pyraft.disk.sqlite.rewrite_file", side_effect=failure), pytest.raises(DataDirectoryError):
        place.open()
    cache.evict()
    assert reopened(place) == acknowledged


def test_sqlite_log_keeps_its_commits_if_sqlite_repeats_a_failed_checkpoint_at_closing(home, cache):
    class Failing(sqlite3.Connection):
        is_armed = False

        def execute(self, sql, *values):
            if self.is_armed and "wal_checkpoint" in sql:
                cache.fail_sync(place.directory / "raft.db")
                raise sqlite3.OperationalError("disk I/O error")
            return super().execute(sql, *values)

    place = SqlitePlace(home / "node")
    with patch.object(sqlite3, "connect", partial(sqlite3.connect, factory=Failing)):
        log = place.open()
    log.commit([group(1)])
    acknowledged = append(log, 1)
    Failing.is_armed = True
    with pytest.raises(OSError, match="I/O error"):
        log.close()
    cache.evict()
    assert reopened(place) == acknowledged


def test_retries_of_a_failed_checkpoint_share_one_descriptor_and_each_drops_the_cache(home, monkeypatch):
    class Full(sqlite3.Connection):
        is_full = False

        def execute(self, sql, *values):
            if self.is_full and "wal_checkpoint" in sql:
                raise sqlite3.OperationalError("database or disk is full")
            return super().execute(sql, *values)

        def close(self):
            for call in advise.call_args_list if self in unclosed else ():
                os.fstat(call.args[0])  # Closing it earlier would have released SQLite's lock.
            unclosed.discard(self)
            super().close()

    monkeypatch.setattr(os, "posix_fadvise", advise := Mock(side_effect=[OSError(errno.EIO, "refused"), None, None]))
    place, unclosed = SqlitePlace(home / "node"), set()
    with patch.object(sqlite3, "connect", partial(sqlite3.connect, factory=Full)), closing(place.open()) as log:
        unclosed.add(log.connection)
        log.commit([group(1)])
        acknowledged = append(log, 1)
        Full.is_full = True
        for _ in range(3):
            with pytest.raises(OSError, match="full"):
                log.merge()
            log.resume()
        Full.is_full = False
        log.merge()
    first, *later = [call.args[0] for call in advise.call_args_list]
    assert later == [first, first]
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(first)
    assert reopened(place) == acknowledged


def test_storage_survives_a_failed_checkpoint_of_its_very_first_start(home):
    class Failing(sqlite3.Connection):
        def close(self):
            shutil.copytree(home / "first", home / "second", dirs_exist_ok=True)
            super().close()
            raise sqlite3.OperationalError("disk I/O error")

    with patch.object(sqlite3, "connect", partial(sqlite3.connect, factory=Failing)), pytest.raises(StorageError):
        SqliteStorage(home / "first" / "log", create=True)
    path = home / "second" / "log"
    assert not path.exists(), "a file whose pages may be unwritten has not got its name"
    SqliteStorage(path, create=True).close()
    with SqliteStorage(path) as storage:
        assert storage.last_index() == 0


def test_storage_in_a_file_without_a_mark_survives_the_failed_checkpoint_of_an_earlier_process(home, cache):
    (home / "first").mkdir()
    with closing(sqlite3.connect(home / "first" / "log")) as earlier:
        earlier.executescript("PRAGMA journal_mode=WAL; CREATE TABLE gone (x); DROP TABLE gone")
        path = shutil.copytree(home / "first", home / "second") / "log"
    cache.fail_sync(path)
    SqliteStorage(path, create=True).close()
    cache.evict()
    with SqliteStorage(path) as storage:
        assert storage.last_index() == 0


def test_sqlite_log_opens_if_the_advice_is_refused_and_is_locked_until_its_connection_closes(killed, monkeypatch):
    class Watched(sqlite3.Connection):
        def close(self):
            if self in unclosed:
                unclosed.remove(self)
                read = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=0).execute('PRAGMA user_version')"
                other = subprocess.run([sys.executable, "-Sc", read, log.path], capture_output=True, check=False)
                assert b"locked" in other.stderr
            super().close()

    (place, acknowledged), unclosed = killed, []
    monkeypatch.setattr(os, "posix_fadvise", advise := Mock(side_effect=OSError(errno.ENOSYS, "not implemented")))
    monkeypatch.setattr(sqlite3, "connect", partial(sqlite3.connect, factory=Watched))
    with closing(place.open()) as log:
        unclosed.append(log.connection)
        assert contents(log) == acknowledged
    assert (advise.call_count, unclosed) == (1, [])


def test_sqlite_log_stays_in_the_cache_when_it_is_created_and_after_a_stop(home, monkeypatch):
    monkeypatch.setattr(os, "posix_fadvise", advise := Mock())
    for _ in range(2):
        SqliteStorage(home / "log", create=True).close()
        SqlitePlace(home / "node").open().close()
    advise.assert_not_called()


def test_segments_open_if_the_advice_is_refused(home, monkeypatch):
    monkeypatch.setattr(os, "posix_fadvise", advise := Mock(side_effect=OSError(errno.ENOSYS, "not implemented")))
    for _ in range(2):
        SegmentsPlace(home / "node").open().close()
    advise.assert_called_once()
