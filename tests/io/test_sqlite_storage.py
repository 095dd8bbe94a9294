"""pyraft.io.SqliteStorage, by the rules of docs/own-io.md."""

import os
import shutil
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing
from dataclasses import replace
from threading import Event, Thread
from unittest.mock import patch

import pytest
from hypothesis import settings
from needs import needs_recorder

from pyraft import (
    NO_LIMIT,
    Config,
    Duties,
    MisuseError,
    Peer,
    RawNode,
    Ready,
    ReadyLoop,
    SnapshotOutOfDateError,
    StorageError,
    UnavailableError,
)
from pyraft.io import SqliteStorage, StorageDamagedError, StorageLockedError, snapshot_files, storage
from raftpb import ConfState, Entry, EntryType, HardState, Message, MessageType, Snapshot, SnapshotMetadata
from raftpb import decode_change as decode
from rafttest.storage import CrashError, check_crashes, check_storage


def entries(first, last, term=1):
    return [Entry(EntryType.EntryNormal, term, index, b"value %d" % index) for index in range(first, last + 1)]


def fill(log):
    log.save(Ready(entries=entries(1, 5), hard_state=HardState(1, 1, 4), must_sync=True))
    log.keep_snapshot(3, ConfState([1]), b"the state", keep=1)


class Keeping(SqliteStorage):
    def keep_snapshot(self, index, conf_state, data):
        super().keep_snapshot(index, conf_state, data, keep=index % 3)


class NeverSyncs(SqliteStorage):
    def save(self, ready):
        super().save(Ready(None, ready.hard_state, ready.entries, ready.snapshot, must_sync=False))


class KeepingInFiles(Keeping):
    """Stores every snapshot in a file, as if it were large."""

    def save(self, ready):
        with patch.object(snapshot_files, "INLINE_BYTES", 0):
            super().save(ready)

    def keep_snapshot(self, index, conf_state, data):
        with patch.object(snapshot_files, "INLINE_BYTES", 0), patch.object(storage, "_STEP_ENTRIES", 2):
            super().keep_snapshot(index, conf_state, data)


def open_or_create(kind, directory):
    return kind(directory / "raft.db", create=not (directory / "raft.db").exists())


def open_keeping_in_files(directory):
    return open_or_create(KeepingInFiles, directory)


def open_keeping(directory):
    return open_or_create(Keeping, directory)


def open_without_sync(directory):
    return open_or_create(NeverSyncs, directory)


@pytest.mark.slow
def test_sqlite_storage_passes_the_storage_conformance_check():
    with ExitStack() as stack:
        options = settings(max_examples=10, deadline=None, database=None, derandomize=True)
        check_storage(lambda: stack.enter_context(Keeping(":memory:")), options)


@pytest.mark.long
@needs_recorder
def test_crash_check_passes_sqlite_storage_and_fails_a_variant_without_fsync():
    assert check_crashes(open_keeping, states=300).states == 300
    assert check_crashes(open_keeping_in_files, states=150, seed=1).states == 150
    with pytest.raises(CrashError, match="were not synced, and were lost"):
        check_crashes(open_without_sync, states=300)


@pytest.mark.long
@pytest.mark.extended
@needs_recorder
@pytest.mark.parametrize("seed", range(2, 5))
@pytest.mark.parametrize("open_storage", [open_keeping, open_keeping_in_files])
def test_synced_writes_survive_many_simulated_power_failures(open_storage, seed):
    assert check_crashes(open_storage, states=2000, seed=seed).states == 2000


class WrongOnceReopened(SqliteStorage):
    def __init__(self, directory):
        super().__init__(directory / "raft.db", create=not (directory / "raft.db").exists())
        self.is_reopened = self.last_index() > 0


class RaisesKeyError(WrongOnceReopened):
    def term(self, index):
        if self.is_reopened and index > self.last_index():
            raise KeyError(index)
        return super().term(index)


class IgnoresSize(WrongOnceReopened):
    def entries(self, lo, hi, max_size):
        return super().entries(lo, hi, NO_LIMIT if self.is_reopened else max_size)


@pytest.mark.long
@needs_recorder
@pytest.mark.parametrize(("wrong", "text"), [(RaisesKeyError, "expected UnavailableError"), (IgnoresSize, "0 bytes")])
def test_crash_check_detects_wrong_reads_after_reopening(wrong, text):
    with pytest.raises(CrashError, match=text):
        check_crashes(wrong)


def test_save_sets_sqlite_synchronous_to_full_only_for_a_ready_with_must_sync(tmp_path):
    with SqliteStorage(tmp_path / "log", create=True) as log:
        for must_sync, level in ((False, 1), (True, 2)):
            log.save(Ready(hard_state=HardState(1, 0, 0), must_sync=must_sync))
            assert log._file._log._connection.execute("PRAGMA synchronous").fetchone() == (level,)


@pytest.mark.slow
def test_the_write_ahead_log_does_not_grow_for_ever(tmp_path):
    with SqliteStorage(tmp_path / "log", create=True) as log:
        for index in range(1, 21):
            log.save(Ready(entries=[Entry(EntryType.EntryNormal, 1, index, bytes(2**20))]))
        assert (tmp_path / "log-wal").stat().st_size < 8 * 2**20


@pytest.mark.parametrize(
    ("damage", "error", "text"),
    [
        ("UPDATE entries SET data = x'00' WHERE id = 4", StorageDamagedError, "entry 4 .* wrong checksum"),
        ("DELETE FROM entries WHERE id = 5", StorageDamagedError, "does not end with entry 5"),
        ("UPDATE nodes SET text = '[]'", StorageDamagedError, "wrong checksum"),
        ("DELETE FROM nodes", StorageDamagedError, "hard state is missing"),
        ("DELETE FROM snapshots", StorageDamagedError, "contradicts itself"),
        ("DROP TABLE entries", StorageDamagedError, "not those of its format"),
        ("PRAGMA user_version = 4", StorageError, "has format 4"),
    ],
)
def test_opening_a_corrupted_database_raises_an_error_naming_the_damage(damage, error, text, tmp_path):
    with SqliteStorage(tmp_path / "log", create=True) as log:
        fill(log)
    with closing(sqlite3.connect(tmp_path / "log", isolation_level=None)) as db:
        db.execute(damage)
    for _ in range(2):  # and the lock is given back
        with pytest.raises(error, match=text):
            SqliteStorage(tmp_path / "log")


def test_corrupted_write_ahead_log_raises_storage_damaged_error_on_open(tmp_path):
    with SqliteStorage(tmp_path / "a" / "log", create=True) as log:
        fill(log)
        shutil.copytree(tmp_path / "a", tmp_path / "b")
    wal = tmp_path / "b" / "log-wal"
    wal.write_bytes(wal.read_bytes().replace(b"value 4", b"value 9"))
    with pytest.raises(StorageDamagedError, match="log-wal, was cut short"):
        SqliteStorage(tmp_path / "b" / "log")


@pytest.mark.slow
def test_open_storage_file_is_locked_against_a_second_open(tmp_path):
    with SqliteStorage(tmp_path / "log", create=True):
        with pytest.raises(StorageLockedError, match=r"close\(\)"):
            SqliteStorage(tmp_path / "log")
        code = "import pyraft.io; pyraft.io.SqliteStorage('log')"
        other = subprocess.run([sys.executable, "-c", code], cwd=tmp_path, capture_output=True, text=True, check=False)
        assert "StorageLockedError" in other.stderr
    fill(SqliteStorage(tmp_path / "log"))  # never closed, but forgotten
    assert SqliteStorage(tmp_path / "log").last_index() == 5


@pytest.mark.posix
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_child_cannot_use_the_parents_storage(tmp_path):
    with SqliteStorage(tmp_path / "log", create=True) as log:
        if (child := os.fork()) == 0:
            try:
                log.close()
                fill(log)
            except MisuseError:
                os._exit(0)
            finally:
                os._exit(1)
        assert os.waitpid(child, 0)[1] == 0
        fill(log)


def test_failed_write_makes_reads_and_saves_fail_until_reopened(tmp_path):
    with SqliteStorage(tmp_path / "log", create=True) as log:
        fill(log)
        log._file._log._connection.execute("PRAGMA max_page_count = 1")
        with pytest.raises(StorageError, match="full"):
            log.save(Ready(entries=[Entry(EntryType.EntryNormal, 1, 6, bytes(2**20))], hard_state=HardState(2, 0, 4)))
        for call in (log.last_index, lambda: log.save(Ready(entries=entries(6, 6)))):
            with pytest.raises(StorageError, match="a write has failed"):
                call()
    with SqliteStorage(tmp_path / "log") as log:
        assert (log.first_index(), log.last_index(), log.initial_state()[0]) == (3, 5, HardState(1, 1, 4))


def test_reads_do_not_wait_for_a_write(tmp_path):
    with SqliteStorage(tmp_path / "log", create=True) as log:
        fill(log)
        writing, read = Event(), Event()
        log._file._log._connection.set_trace_callback(lambda sql: sql == "COMMIT" and (writing.set(), read.wait(20)))
        writer = Thread(target=log.save, args=[Ready(entries=entries(5, 6, term=2))])
        writer.start()
        assert writing.wait(20)
        seen = log.entries(4, 6, NO_LIMIT)
        read.set()
        writer.join()
        assert (seen, log.term(5)) == (entries(4, 5), 2)


def test_invalid_arguments_raise_and_leave_the_log_and_snapshot_unchanged(tmp_path):
    with SqliteStorage(tmp_path / "log", create=True) as log:
        fill(log)
        for error, call in [
            (TypeError, lambda: log.save([])),
            (ValueError, lambda: log.save(Ready(entries=entries(7, 7)))),
            (ValueError, lambda: log.save(Ready(entries=entries(3, 7)))),
            (ValueError, lambda: log.save(Ready(entries=entries(6, 6, term=0)))),
            (ValueError, lambda: log.save(Ready(entries=entries(6, 6), hard_state=HardState(0, 0, 4)))),
            (ValueError, lambda: log.save(Ready(entries=entries(6, 6), hard_state=HardState(1, 2, 4)))),
            (TypeError, lambda: log.keep_snapshot(4, ConfState([1]), "text")),
            (ValueError, lambda: log.keep_snapshot(4, ConfState([1]), b"", keep=-1)),
            (UnavailableError, lambda: log.keep_snapshot(6, ConfState([1]), b"")),
            (SnapshotOutOfDateError, lambda: log.keep_snapshot(2, ConfState([1]), b"")),
            (TypeError, lambda: log.make_snapshot(None, b"")),
            (StorageError, lambda: SqliteStorage(tmp_path)),
        ]:
            with pytest.raises(error):
                call()
        assert (log.last_index(), log.snapshot().data) == (5, b"the state")


def contents(log):
    first, last = log.first_index(), log.last_index()
    held = log.entries(first, last + 1, NO_LIMIT) if first <= last else []
    return log.initial_state(), log.snapshot(), first, log.term(first - 1), held


def received(index, term=1, data=b"received"):
    return Snapshot(data, SnapshotMetadata(ConfState([1, 2]), index, term))


@pytest.mark.parametrize(
    ("readies", "last", "hard_state"),
    [
        ([Ready(hard_state=HardState(2**40, 2**63 - 1, 4))], 5, HardState(2**40, 2**63 - 1, 4)),
        ([Ready(entries=entries(6, 7), hard_state=HardState(1, 1, 7))] * 2, 7, HardState(1, 1, 7)),
        ([Ready(hard_state=HardState(1, 1, 1))], 5, HardState(1, 1, 3)),
        ([Ready(snapshot=received(4))], 4, HardState(1, 1, 4)),
        ([Ready(snapshot=received(4, term=2))], 4, HardState(1, 1, 4)),
        ([Ready(snapshot=received(9), entries=entries(10, 11)), Ready(snapshot=received(9))], 9, HardState(1, 1, 9)),
        ([Ready(entries=[Entry(EntryType.EntryNormal, 1, 6, b"")])], 6, HardState(1, 1, 4)),
    ],
    ids=["large id", "twice", "lower commit", "snapshot within", "snapshot of another term", "snapshot twice", "empty"],
)
def test_reopened_storage_returns_the_saved_log_and_hard_state(readies, last, hard_state, tmp_path):
    with SqliteStorage(tmp_path / "log", create=True) as log:
        fill(log)
        for ready in readies:
            log.save(ready)
        saved = contents(log)
    with SqliteStorage(tmp_path / "log") as log:
        assert contents(log) == saved
        assert (log.last_index(), log.initial_state()[0]) == (last, hard_state)


@pytest.mark.parametrize("index", [0, 1])
def test_initial_state_returns_the_snapshot_conf_state_when_no_hard_state_was_saved(index, tmp_path):
    with SqliteStorage(tmp_path / "log", create=True) as log:
        log.save(Ready(snapshot=received(index, term=index)))
        log.save(Ready(entries=entries(index + 1, 3)))
    with SqliteStorage(tmp_path / "log") as log:
        assert (log.initial_state(), log.snapshot().data) == ((HardState(), ConfState([1, 2])), b"received")


def test_make_snapshot_records_the_applied_index_and_the_membership_at_that_index():
    with SqliteStorage(":memory:") as log:
        config = Config(id=1, storage=log)
        node = RawNode(config)
        node.bootstrap([Peer(1), Peer(2)])
        log.save(ready := node.ready())
        for entry in ready.committed_entries:
            node.apply_conf_change(decode(entry))
        with pytest.raises(MisuseError, match="after advance"):
            log.make_snapshot(node, b"early")
        node.advance()
        received = Snapshot(b"far", SnapshotMetadata(ConfState([1, 2, 3]), 9, 2))
        node.step(Message(MessageType.MsgSnap, 1, 2, 2, snapshot=received))  # the node has its members at once
        assert log.needs_snapshot(node)
        log.make_snapshot(node, b"two")
        assert log.snapshot().metadata == SnapshotMetadata(ConfState([1, 2]), 2, 1)
        log.save(node.ready())
        node.advance()
        for one in (node, RawNode(replace(config))):
            assert not log.needs_snapshot(one, every=0)
            log.make_snapshot(one, b"nothing new")
            assert log.snapshot() == received


def test_storage_saves_and_snapshots_a_node_driven_by_a_ready_loop():
    class Saving(Duties):
        def persist(self, write):
            log.save(write)
            write.finish()

        def apply(self, entries):
            with pytest.raises(MisuseError, match="inside a callback"):
                log.make_snapshot(driven, b"")

    with SqliteStorage(":memory:") as log:
        loop, node = ReadyLoop(), RawNode(Config(id=1, storage=log, async_storage_writes=True))
        node.bootstrap([Peer(1)])
        driven = loop.add(node, None, Saving())
        loop.run()
        node.campaign()
        loop.run()
        log.make_snapshot(driven, b"state", keep=1)
        assert (log.first_index(), log.snapshot().metadata) == (2, SnapshotMetadata(ConfState([1]), 2, 2))


@pytest.mark.parametrize("suffix", ["", "-wal", "-synced"])
@pytest.mark.posix
def test_nothing_is_saved_to_a_file_that_was_deleted(suffix, tmp_path):
    with SqliteStorage(tmp_path / "log", create=True) as log:
        fill(log)
        (tmp_path / f"log{suffix}").unlink()
        with pytest.raises(StorageError, match="was deleted or renamed while it was in use"):
            log.save(Ready(entries=entries(6, 6)))


def test_snapshot_of_unsaved_entries_raises_an_error_naming_save():
    with SqliteStorage(":memory:") as log:
        node = RawNode(Config(id=1, storage=log, guard_ready=False))
        node.bootstrap([Peer(1)])
        node.apply_conf_change(decode(node.ready().committed_entries[0]))
        node.advance()
        with pytest.raises(MisuseError, match="call save"):
            log.make_snapshot(node, b"")
