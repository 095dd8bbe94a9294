"""One cause gives one error, and one exit code of raftexample, with every kind of log."""

from __future__ import annotations

import errno
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest
from real_hosts import free_addresses

from pyraft.host import DataDirectoryError
from pyraft.host.log.directory import DATA
from pyraft.host.log.interface import NodesRecord
from pyraft.host.log.kinds import find_kind


@pytest.fixture(params=list(DATA))
def log(request):
    if request.param == "rocksdb":
        pytest.importorskip("rocksdict")
    return request.param


def open_log(log, directory):
    return closing(find_kind(log).open(directory, cluster="c", cluster_id="f" * 32, node=1))


def overwrite(data):
    for file in [data] if data.is_file() else data.iterdir():
        file.write_bytes(b"U" * file.stat().st_size)


def remove(data):
    shutil.rmtree(data) if data.is_dir() else data.unlink()


def change_type(data):
    was_directory = data.is_dir()
    remove(data)
    data.write_text("x") if was_directory else data.mkdir()


@pytest.mark.parametrize(
    ("harm", "problem"), [(overwrite, "is damaged"), (change_type, "is damaged"), (remove, "is missing")]
)
def test_damage_is_no_failure_of_the_disk(tmp_path, log, harm, problem):
    with open_log(log, tmp_path):
        pass
    harm(tmp_path / DATA[log])
    with pytest.raises(DataDirectoryError, match=problem) as caught:
        open_log(log, tmp_path)
    assert not caught.value.is_disk_failure


def test_a_log_in_use_is_locked_also_without_its_lock_file(tmp_path, log):
    with open_log(log, tmp_path):
        (tmp_path / "raft.lock").unlink()
        with pytest.raises(DataDirectoryError, match="is locked by"):
            open_log(log, tmp_path)


@pytest.mark.long
def test_a_start_without_space_ends_with_the_code_for_disks(tmp_path, log):
    peer, client = free_addresses(2)
    program = (
        "import resource, runpy; resource.setrlimit(resource.RLIMIT_FSIZE, (600, 600)); "
        "runpy.run_module('examples.raftexample', run_name='__main__')"
    )
    arguments = ["--id", "1", "--cluster", f"http://{peer}", "--port", client.rpartition(":")[2]]
    command = [sys.executable, "-B", "-c", program, *arguments, "--log", log, "--data-dir", tmp_path]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 74, done.stderr


@pytest.mark.parametrize(
    "text", ["No space left on device (os error 28)", "IO error: While appending to file: a: No space left on device"]
)
def test_rocksdb_on_a_full_disk_is_a_failure_of_the_disk(tmp_path, monkeypatch, text):
    rocksdb = pytest.importorskip("pyraft.host.log.rocksdb")

    def fail(*_, **__):
        raise Exception(text)  # as rocksdict does

    monkeypatch.setattr(rocksdb, "Rdict", fail)
    with pytest.raises(DataDirectoryError) as caught:
        open_log("rocksdb", tmp_path)
    assert caught.value.is_disk_failure


def test_a_commit_on_a_full_disk_raises_the_error_of_the_system(tmp_path, monkeypatch):
    connect = sqlite3.connect

    def connect_to_a_small_disk(*arguments, **more):
        connection = connect(*arguments, **more)
        connection.execute("PRAGMA max_page_count=50")
        return connection

    monkeypatch.setattr(sqlite3, "connect", connect_to_a_small_disk)
    with open_log("sqlite", tmp_path) as store, pytest.raises(OSError, match="SQLITE_FULL") as caught:
        store.commit([NodesRecord("x" * 2**22)])
    assert caught.value.errno == errno.ENOSPC
