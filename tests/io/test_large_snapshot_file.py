"""The file of a large snapshot of a SqliteStorage: how it is written, kept over a restart, and read for a follower."""

import errno
from concurrent.futures import ThreadPoolExecutor

import pytest
from test_reading_the_snapshot import NEW, OLD, Leader, ManualPool, SlowDisk
from test_storage_files import LARGE, MEMBERS, save, snapshot_files

from pyraft import Config, RawNode, SnapshotUnavailableError, StorageError
from pyraft.disk.files import DiskFiles
from pyraft.io import SqliteStorage
from pyraft.io.snapshot_files import INLINE_BYTES
from pyraft.util import native

MIB = 1 << 20


@pytest.fixture
def log(tmp_path):
    with SqliteStorage(tmp_path / "log", create=True) as log:
        save(log, 1, 5)
        yield log


@pytest.fixture
def leader(tmp_path):
    with SqliteStorage(tmp_path / "log", create=True) as storage:
        yield Leader(storage, lambda storage: RawNode(Config(id=1, storage=storage)))


@pytest.fixture
def pool(leader):
    leader.storage.read_snapshots_with((pool := ManualPool()).submit)
    return pool


@pytest.mark.parametrize(("size", "steps"), [(8 * MIB, [4 * MIB]), (8 * MIB + 1, [4 * MIB, 8 * MIB])])
def test_file_is_synced_every_4_mib_and_then_its_directory_before_the_log_refers_to_it(
    log, size, steps, tmp_path, monkeypatch
):
    synced = []

    def sync(path):
        assert log.snapshot_metadata().index == 0
        synced.append("directory" if path.samefile(tmp_path) else path.stat().st_size)

    monkeypatch.setattr(native, "sync_path", sync)
    log.keep_snapshot(3, MEMBERS, (bytes(min(MIB, size - at)) for at in range(0, size, MIB)))
    assert synced == [*steps, size, "directory"]


@pytest.mark.parametrize(("extra", "files"), [(0, []), (1, ["log-snapshot-1"])])
def test_pieces_get_a_file_only_above_the_size_that_the_log_holds(log, extra, files, tmp_path):
    log.keep_snapshot(3, MEMBERS, iter([bytes(INLINE_BYTES), bytes(extra)]))
    assert snapshot_files(tmp_path) == files


def test_pieces_that_would_leave_no_space_for_the_log_are_refused(log, tmp_path, monkeypatch):
    monkeypatch.setattr(DiskFiles, "free", lambda _: len(LARGE) + 100)
    with pytest.raises(StorageError, match="stay free for the log"):
        log.keep_snapshot(3, MEMBERS, iter([LARGE]))
    assert snapshot_files(tmp_path) == []


def test_snapshot_that_is_known_not_to_fit_is_refused_before_it_fills_the_disk(log, monkeypatch):
    synced = []
    monkeypatch.setattr(DiskFiles, "free", lambda _: 6 * MIB)
    monkeypatch.setattr(native, "sync_path", synced.append)
    with pytest.raises(StorageError, match="no space"):
        log.keep_snapshot(3, MEMBERS, bytes(8 * MIB))
    assert synced == []


def test_file_that_cannot_be_created_raises_without_a_warning_about_its_removal(log, monkeypatch, caplog):
    def refuse(*_):
        raise OSError(errno.EMFILE, "too many open files")

    with monkeypatch.context() as patch:
        patch.setattr(native, "open_file", refuse)
        with pytest.raises(StorageError, match="too many open files"):
            log.keep_snapshot(3, MEMBERS, LARGE)
    assert not caplog.records


def test_start_removes_an_older_file_that_a_crash_has_left_and_later_snapshots_replace_the_current_one(log, tmp_path):
    for index in (2, 3):
        log.keep_snapshot(index, MEMBERS, OLD)
    log.close()
    (tmp_path / "log-snapshot-1").write_bytes(OLD)
    with SqliteStorage(tmp_path / "log") as reopened:
        assert snapshot_files(tmp_path) == ["log-snapshot-2"]
        reopened.keep_snapshot(4, MEMBERS, NEW)
        assert [(tmp_path / name).read_bytes() for name in snapshot_files(tmp_path)] == [NEW]


def test_leader_reads_the_file_itself_if_the_pool_cancels_the_read(leader, pool):
    assert leader.answer_heartbeat() == []
    ((_, future),) = pool.jobs
    future.cancel()
    assert leader.answer_heartbeat() == [OLD]


def test_file_that_is_known_to_be_damaged_is_not_given_to_the_pool(leader, pool, tmp_path):
    with (tmp_path / "log-snapshot-1").open("r+b") as file:
        file.write(b"damage")
    with pytest.raises(SnapshotUnavailableError):
        leader.storage.snapshot()
    assert (leader.answer_heartbeat(), pool.jobs) == ([], [])


def test_new_snapshot_stays_on_the_disk_once_the_follower_has_been_sent_the_old_one(leader, pool, monkeypatch):
    assert leader.answer_heartbeat() == []
    pool.run()
    assert leader.answer_heartbeat() == [OLD]
    (disk := SlowDisk(monkeypatch)).may_read.set()
    leader.make_snapshot(NEW)
    assert disk.readers == []


def test_snapshot_in_memory_is_returned_while_a_thread_still_reads_the_file_that_it_has_replaced(log, monkeypatch):
    log.keep_snapshot(3, MEMBERS, iter([OLD]))
    disk = SlowDisk(monkeypatch)
    with ThreadPoolExecutor() as threads:
        slow = threads.submit(log.snapshot)
        try:
            assert disk.is_reading.wait(20)
            log.keep_snapshot(4, MEMBERS, b"small")
            assert threads.submit(log.snapshot).result(10).data == b"small"
        finally:
            disk.may_read.set()
    assert slow.result().data == b"small"
