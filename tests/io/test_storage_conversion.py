"""Files of SqliteStorage in the formats 0 and 1 open whole. tests/releases has those that a release wrote itself."""

import logging
import random
import shutil
import sqlite3
import struct
from contextlib import closing
from itertools import islice
from zlib import crc32

import pytest
from needs import needs_recorder

from pyraft import NO_LIMIT, StorageError
from pyraft.io import SqliteStorage, StorageDamagedError, StorageLockedError
from pyraft.io.snapshot_files import INLINE_BYTES
from raftpb import ConfState, Entry, EntryType, HardState, Snapshot, SnapshotMetadata
from raftpb.codec import encode_hard_state, encode_snapshot
from rafttest.storage.crashes import _choices
from rafttest.storage.disk import read_tree, write_tree
from rafttest.storage.life import Life, module_path, name_of
from rafttest.storage.promises import Promises
from rafttest.storage.recording import FULL, KILL, Recorder, Replay

HARD_STATE = HardState(20, 2**63 - 1, 4)
ENTRIES = [Entry(EntryType(index % 3), 10 + index, index, b"value %d" % index) for index in range(3, 6)]
"""Each index has a term of its own, so that no term can stand in for another."""


def snapshot_of(format, size):
    """Format 0 keeps no entry that the snapshot covers."""
    return Snapshot(b"s" * size, SnapshotMetadata(ConfState([1]), 2 + format, 12 + format))


def write_old(folder, format, size=10, *, is_killed=False):
    """Write `folder/log`. A killed writer leaves its last commit in the write-ahead log."""
    live = folder / "live"
    live.mkdir(parents=True)
    sums = ", sum INTEGER" * format
    state = {"snapshot": encode_snapshot(snapshot_of(format, size)), "hard state": encode_hard_state(HARD_STATE)}
    with closing(sqlite3.connect(live / "log")) as db:
        db.executescript(
            f"PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL; PRAGMA user_version = {format};"
            f"CREATE TABLE state (name TEXT PRIMARY KEY, value BLOB NOT NULL{sums});"
            f"CREATE TABLE entry (idx INTEGER PRIMARY KEY, term INTEGER, type INTEGER, data BLOB{sums});"
            "PRAGMA wal_checkpoint(TRUNCATE);"
        )
        if format:
            state["bounds"] = struct.pack("!QQQQ", 2, 12, 5, 7)
            (live / "log-synced").write_bytes(struct.pack("!QI", 7, crc32(b"7")))
        for entry in ENTRIES:
            numbers = (entry.index, entry.term, int(entry.type))
            row = (*numbers, entry.data, crc32(entry.data, crc32(b"%d %d %d" % numbers)))
            db.execute(f"INSERT INTO entry VALUES (?, ?, ?, ?{', ?' * format})", row[: 4 + format])
        for name, value in state.items():
            row = (name, value, crc32(value, crc32(name.encode())))
            db.execute(f"INSERT INTO state VALUES (?, ?{', ?' * format})", row[: 2 + format])
        db.commit()
        if is_killed:
            shutil.copytree(live, folder, dirs_exist_ok=True)
    if not is_killed:
        shutil.copytree(live, folder, dirs_exist_ok=True)
    shutil.rmtree(live)
    return folder / "log"


def assert_whole(path, format, size=10):
    with SqliteStorage(path, create=False) as log:
        assert (log.snapshot(), log.initial_state()[0]) == (snapshot_of(format, size), HARD_STATE)
        assert (log.first_index(), log.term(2), log.entries(3, log.last_index() + 1, NO_LIMIT)) == (3, 12, ENTRIES)


def change(path, statement):
    with closing(sqlite3.connect(path, isolation_level=None)) as db:
        return db.execute(statement).fetchall()


@pytest.mark.parametrize("size", [10, INLINE_BYTES + 1])
@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize("format", [0, 1])
def test_old_format_file_is_converted_once_without_data_loss(format, is_killed, size, tmp_path, caplog):
    path = write_old(tmp_path, format, size, is_killed=is_killed)
    for _ in range(2):
        assert_whole(path, format, size)
    assert caplog.text.count("is converted to format 3") == 1


def test_conversion_preserves_application_tables(tmp_path):
    path = write_old(tmp_path, 0)
    change(path, "CREATE TABLE mine AS SELECT 7 AS number")
    for _ in range(2):
        assert_whole(path, 0)
    assert change(path, "SELECT number FROM mine") == [(7,)]


def test_converted_file_makes_an_older_releases_query_for_log_entries_fail(tmp_path):
    assert_whole(path := write_old(tmp_path, 0), 0)
    change(path, "CREATE TABLE IF NOT EXISTS entry (idx, term, type, data)")
    with pytest.raises(sqlite3.OperationalError):
        change(path, "SELECT idx FROM entry")


@pytest.mark.parametrize(
    ("damage", "error", "text"),
    [
        ("UPDATE entry SET data = x'00' WHERE idx = 4", StorageDamagedError, "checksum of entry 4"),
        ("UPDATE entry SET data = NULL WHERE idx = 4", StorageDamagedError, "cannot be read"),
        ("DELETE FROM entry WHERE idx = 5", StorageDamagedError, "entries 3 to 5"),
        ("UPDATE state SET value = x'' WHERE name = 'hard state'", StorageDamagedError, "hard state"),
        ("DELETE FROM state WHERE name = 'snapshot'", StorageDamagedError, "snapshot is missing"),
        ("DROP TABLE state", StorageDamagedError, "no such table"),
        ("DROP TABLE entry", StorageError, "another program"),
    ],
)
def test_a_damaged_file_is_refused_and_not_converted(damage, error, text, tmp_path):
    change(path := write_old(tmp_path, 1), damage)
    for _ in range(2):
        with pytest.raises(error, match=text):
            SqliteStorage(path)
    assert change(path, "PRAGMA user_version") == [(1,)]


def test_conversion_on_a_full_disk_leaves_the_old_file_intact(tmp_path, monkeypatch):
    path, connect = write_old(tmp_path, 1, is_killed=True), sqlite3.connect

    def connect_without_space(*args, **options):
        db = connect(*args, **options)
        db.executescript("PRAGMA locking_mode = EXCLUSIVE; PRAGMA max_page_count = 1")
        return db

    with monkeypatch.context() as patch:
        patch.setattr(sqlite3, "connect", connect_without_space)
        with pytest.raises(StorageError, match="disk is full"):
            SqliteStorage(path)
    assert change(path, "PRAGMA user_version") == [(1,)]
    assert_whole(path, 1)


def test_old_format_file_locked_by_another_connection_raises_storage_locked_error(tmp_path):
    path = write_old(tmp_path, 1)
    mark = (tmp_path / "log-synced").read_bytes()
    with closing(sqlite3.connect(path, isolation_level=None)) as db:
        db.executescript("PRAGMA locking_mode = EXCLUSIVE; BEGIN IMMEDIATE; COMMIT")
        with pytest.raises(StorageLockedError):
            SqliteStorage(path)
    assert (tmp_path / "log-synced").read_bytes() == mark


def test_converted_file_overwritten_by_an_old_copy_is_refused(tmp_path):
    path = write_old(tmp_path, 1)
    old = path.read_bytes()
    assert_whole(path, 1)
    path.write_bytes(old)
    with pytest.raises(StorageDamagedError, match="log-synced belongs to, but an older copy"):
        SqliteStorage(path)


def convert(directory):
    """Convert the file, and give the recorder an empty storage to look at."""
    logging.disable(logging.WARNING)
    SqliteStorage(directory / "log", create=False).close()
    return SqliteStorage(":memory:")


def moments_of_conversions(tree, home, faults):
    """Record one conversion for each fault, on the same files. Return the moments, and the last one's size."""
    root, record = home / "live", home / "record"
    write_tree(tree, root)
    replay, moments = Replay(record, root, Promises(), has_journal=False), []
    for fault, at in faults:
        life = Life(name_of(convert), module_path(), str(root), str(root), str(record), 0, 0, False, fault, at)
        Recorder.of_process(0).live(life)
        moments += replay.read(fault)
    shutil.rmtree(root)
    record.unlink()
    return moments, replay.size


@pytest.mark.long
@needs_recorder
@pytest.mark.parametrize(
    ("format", "states", "every"),
    [(1, 3, 40), *(pytest.param(format, 12, 3, marks=pytest.mark.extended) for format in (0, 1))],
)
def test_storage_format_conversion_loses_no_data_after_a_crash_at_any_point(format, states, every, tmp_path, caplog):
    """Opening a storage file of an old format converts it. The test simulates a power failure before each fsync of that
    conversion. In further runs, a conversion is killed or finds the disk full, is started again, and then loses power.
    The file must always reopen with all its data.
    """
    caplog.set_level(logging.ERROR)
    size, chance = INLINE_BYTES + 1, random.Random(format)
    tree = read_tree(write_old(tmp_path / "old", format, size, is_killed=True).parent)
    moments, whole = moments_of_conversions(tree, tmp_path, [(0, 0)])
    assert len(moments) > 15
    for at in range(1, whole.changes, every):
        later, _ = moments_of_conversions(tree, tmp_path, [(chance.choice([KILL, FULL]), at), (0, 0)])
        moments += chance.sample([moment for moment in later if moment.life == 2], 2)
    for moment in moments:
        for arrived in [{}, *islice(_choices(moment.cut.pending(), states, chance), states)]:
            write_tree(moment.cut.tree(arrived), tmp_path / "crashed")
            assert_whole(tmp_path / "crashed" / "log", format, size)
            shutil.rmtree(tmp_path / "crashed")
