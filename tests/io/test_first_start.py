"""A first start of a SqliteStorage is stated, its files are private, and a refusal changes nothing."""

import os
import shutil
import sqlite3
import stat
from contextlib import closing

import pytest
from test_storage_conversion import write_old
from test_storage_files import LARGE, MEMBERS, names, save

from pyraft import Ready, StorageError
from pyraft.io import SqliteStorage, StorageDamagedError, StorageExistsError, StorageMissingError
from pyraft.util import native
from raftpb import Entry, HardState, Snapshot, SnapshotMetadata


def files(folder):
    return {path.name: path.read_bytes() for path in folder.iterdir() if path.name != "log-lock"}


def without_tables(path):
    with closing(sqlite3.connect(path)) as db:
        db.execute("PRAGMA journal_mode = WAL")


def test_restart_without_a_file_is_refused_and_creates_nothing(tmp_path):
    with pytest.raises(StorageMissingError, match=r"log is missing.* pass create=True.* one with a new id"):
        SqliteStorage(tmp_path / "node" / "log")
    assert names(tmp_path) == []


@pytest.mark.parametrize("make", [lambda path: path.touch(), without_tables], ids=["empty", "without tables"])
def test_file_that_is_no_storage_yet_opens_only_at_a_first_start(tmp_path, make):
    make(tmp_path / "log")
    before = files(tmp_path)
    with pytest.raises(StorageMissingError, match="pass create=True"):
        SqliteStorage(tmp_path / "log")
    assert files(tmp_path) == before
    SqliteStorage(tmp_path / "log", create=True).close()
    SqliteStorage(tmp_path / "log").close()


@pytest.mark.parametrize(
    "write",
    [
        pytest.param(Ready(hard_state=HardState(3, 2, 0)), id="vote"),
        pytest.param(Ready(entries=[Entry(term=1, index=1)]), id="entry"),
        pytest.param(Ready(snapshot=Snapshot(LARGE, SnapshotMetadata(MEMBERS, 7, 1))), id="snapshot"),
        pytest.param(Ready(snapshot=Snapshot(b"", SnapshotMetadata(MEMBERS, 0, 0))), id="members"),
    ],
)
@pytest.mark.parametrize("end", ["killed", "closed", "closed and copied alone"])
def test_first_start_on_a_used_file_is_refused_and_changes_nothing(tmp_path, write, end):
    with SqliteStorage(tmp_path / "live" / "log", create=True) as log:
        log.save(write)
        stored = (log.initial_state(), log.last_index(), log.snapshot())
        if end != "killed":
            log.close()
        left_out = ("log-lock", "log-synced") if "alone" in end else ("log-lock",)
        folder = shutil.copytree(tmp_path / "live", tmp_path / "copy", ignore=shutil.ignore_patterns(*left_out))
    before = files(folder)
    with pytest.raises(StorageExistsError, match="Leave out create=True"):
        SqliteStorage(folder / "log", create=True)
    assert files(folder) == before
    with SqliteStorage(folder / "log") as log:
        assert (log.initial_state(), log.last_index(), log.snapshot()) == stored


@pytest.mark.parametrize("format", [0, 1])
def test_first_start_on_a_file_of_an_old_format_is_refused_before_its_conversion(tmp_path, format):
    path = write_old(tmp_path, format)
    before = files(tmp_path)
    with pytest.raises(StorageExistsError):
        SqliteStorage(path, create=True)
    assert files(tmp_path) == before


def test_first_start_is_refused_beside_the_side_files_of_a_lost_database(tmp_path):
    with SqliteStorage(tmp_path / "log", create=True) as log:
        save(log, 1, 5)
    (tmp_path / "log").unlink()
    before = files(tmp_path)
    with pytest.raises(StorageDamagedError, match="a node has used it: see log-synced"):
        SqliteStorage(tmp_path / "log", create=True)
    assert files(tmp_path) == before


@pytest.mark.parametrize("create", [True, False])
def test_node_that_has_stored_nothing_may_start_either_way(tmp_path, create):
    with SqliteStorage(tmp_path / "log", create=True) as log:
        log.claim(1, "group")
    with SqliteStorage(tmp_path / "log", create=create) as log:
        save(log, 1, 1)


def test_first_start_that_ends_half_way_leaves_no_storage_and_can_be_repeated(tmp_path, monkeypatch):
    def rename(old, new, real=native.rename):
        if new.name == "log":
            raise OSError("the last step fails")
        real(old, new)

    with monkeypatch.context() as patch:
        patch.setattr(native, "rename", rename)
        with pytest.raises(StorageError, match="the last step fails"):
            SqliteStorage(tmp_path / "log", create=True)
    assert not (tmp_path / "log").exists()
    with pytest.raises(StorageMissingError):
        SqliteStorage(tmp_path / "log")
    SqliteStorage(tmp_path / "log", create=True).close()
    assert names(tmp_path) == ["log", "log-lock", "log-synced"]


@pytest.mark.parametrize("options", [{}, {"create": True}])
def test_storage_in_memory_is_new_whatever_create_says(options):
    with SqliteStorage(":memory:", **options) as log:
        assert log.last_index() == 0


@pytest.mark.parametrize("name", ["create", "strict"])
def test_text_as_a_flag_is_refused(tmp_path, name):
    with pytest.raises(TypeError, match=f"{name} is "):
        SqliteStorage(tmp_path / "log", **{name: "no"})
    assert names(tmp_path) == []


def modes(folder):
    return {path.name: stat.S_IMODE(path.stat().st_mode) for path in folder.iterdir()}


@pytest.fixture
def _no_umask():
    before = os.umask(0)
    yield
    os.umask(before)


@pytest.mark.posix
@pytest.mark.usefixtures("_no_umask")
def test_all_files_of_a_new_storage_are_private(tmp_path):
    with SqliteStorage(tmp_path / "log", create=True) as log:
        save(log, 1, 5)
        log.keep_snapshot(3, MEMBERS, LARGE)
        assert modes(tmp_path) == dict.fromkeys(["log", "log-wal", "log-synced", "log-lock", "log-snapshot-1"], 0o600)


@pytest.mark.posix
@pytest.mark.usefixtures("_no_umask")
def test_existing_database_keeps_its_mode_and_gives_it_to_new_side_files(tmp_path):
    with SqliteStorage(tmp_path / "old" / "log", create=True) as log:
        save(log, 1, 5)
    (tmp_path / "new").mkdir()
    path = (tmp_path / "old" / "log").rename(tmp_path / "new" / "log")
    path.chmod(0o660)
    with SqliteStorage(path) as log:
        log.keep_snapshot(3, MEMBERS, LARGE)
        assert set(modes(path.parent).values()) == {0o660}
