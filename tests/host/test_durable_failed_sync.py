"""A durable state after a failed sync: nothing trusts a second one, and the next start trusts no cached page."""

import errno
import os
import sqlite3
from contextlib import closing

import pytest
from disk_setup import killed
from durable_sums import KINDS, Sums

from pyraft.host import Request
from pyraft.util import native

pytestmark = pytest.mark.posix


def add(machine, amount):
    machine.apply([Request(1, 1, b"a %d" % amount)])
    machine.save(b"%d" % amount)


def fail(*_):
    raise OSError(errno.EIO, "Input/output error")


@pytest.mark.parametrize("kind", KINDS.values())
def test_sync_keeps_failing_after_a_failure_and_a_new_object_works(kind, tmp_path, monkeypatch):
    with closing(kind(tmp_path)) as machine:
        add(machine, 1)
        with monkeypatch.context() as patch:
            patch.setattr(native, "sync_path", fail)
            patch.setattr(native, "sync_data", fail)
            with pytest.raises(OSError, match="Input/output"):
                machine.sync()
        with pytest.raises(OSError, match="Input/output"):
            machine.sync()
    with closing(kind(tmp_path)) as machine:
        add(machine, 10)
        machine.sync()
        assert machine.sum("a") == 11


def test_start_after_a_failed_sync_drops_the_cached_pages_and_writes_the_new_ones_again(tmp_path, monkeypatch):
    """The failed sync has left the database's pages only in the cache, so dropping them brings back the old file."""
    with closing(Sums(tmp_path)) as machine:
        add(machine, 1)
    with closing(Sums(tmp_path)) as machine:
        path, dropped = machine.database_path(), []
        on_disk = killed(tmp_path, tmp_path.with_name(f"{tmp_path.name}-disk")) / path.name
        add(machine, 10)
        with monkeypatch.context() as patch:
            patch.setattr(native, "sync_path", fail)
            with pytest.raises(OSError, match="Input/output"):
                machine.sync()

    def drop_cache(fd, offset=0):
        dropped.extend(file.name for file in tmp_path.iterdir() if os.path.samestat(file.stat(), os.fstat(fd)))
        if dropped[-1] == path.name:
            path.write_bytes(on_disk.read_bytes())

    monkeypatch.setattr(native, "drop_cache", drop_cache)
    monkeypatch.setattr(native, "closing_may_unlock", lambda fd: False)  # as Linux answers
    for _ in range(2):  # The second start follows a clean stop, and keeps its cache.
        with closing(Sums(tmp_path)) as machine:
            assert (machine.saved(), machine.sum("a")) == (b"10", 11)
            machine.save(b"10")
        assert dropped == [path.name, f"{path.name}-wal"]


def test_start_beside_an_open_reader_keeps_the_pages_of_the_wal(tmp_path, monkeypatch):
    dropped = []
    monkeypatch.setattr(native, "drop_cache", lambda fd: dropped.append(os.fstat(fd).st_ino))
    with closing(Sums(tmp_path)) as machine:
        add(machine, 1)
        reader = sqlite3.connect(machine.database_path())
        reader.execute("SELECT * FROM sums").fetchall()
    with closing(reader), closing(Sums(tmp_path)) as machine:
        assert machine.sum("a") == 1
        assert dropped == [machine.database_path().stat().st_ino]


@pytest.mark.skipif("rocksdb" not in KINDS, reason="needs the extra rocksdb")
def test_rocksdb_syncs_each_batch_before_it_writes_the_next(tmp_path, monkeypatch):
    sizes = []
    monkeypatch.setattr(native, "sync_data", lambda fd: sizes.append(os.fstat(fd).st_size))
    with closing(KINDS["rocksdb"](tmp_path)) as machine:
        for amount in range(3):
            add(machine, amount)
            assert sizes[-1:] == [max(tmp_path.glob("state-*/*.log")).stat().st_size]
