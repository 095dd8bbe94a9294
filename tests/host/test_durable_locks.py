"""Closing any descriptor of a file releases the process's locks on it, so a state closes none that SQLite relies on."""

import os
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest
from durable_sums import Sums

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells whether a file has locks")


def is_locked(path):
    lock = "import fcntl, sys; fcntl.lockf(open(sys.argv[1], 'r+'), fcntl.LOCK_EX | fcntl.LOCK_NB)"
    other = subprocess.run([sys.executable, "-Sc", lock, path], capture_output=True, check=False)
    return b"BlockingIOError" in other.stderr


def open_files(directory):
    return [path.name for path in map(Path.resolve, Path("/proc/self/fd").iterdir()) if path.parent == directory]


def reader_of(machine):
    """A read-only connection leaves the `-shm` file behind, even if it is the last."""
    connection = sqlite3.connect(f"{machine.database_path().as_uri()}?mode=ro", uri=True)
    connection.execute("SELECT * FROM sums").fetchall()
    return closing(connection)


def test_closing_a_state_keeps_the_locks_of_its_successor(tmp_path):
    old = Sums(tmp_path)
    with closing(Sums(tmp_path)) as new:
        old.close()
        assert is_locked(f"{new.database_path()}-shm")
        assert is_locked(new.database_path())
    assert open_files(tmp_path) == []


def test_restarts_beside_a_reader_keep_its_locks_and_collect_no_descriptors(tmp_path):
    with reader_of(machine := Sums(tmp_path)):
        machine.close()
        for _ in range(3):
            Sums(tmp_path).close()
        assert is_locked(f"{machine.database_path()}-shm")
    assert sorted(open_files(tmp_path)) == ["state-0.db", "state-0.db-shm"]
    Sums(tmp_path).close()
    assert (tmp_path / "state-0.db-shm").exists()
    assert open_files(tmp_path) == []


def test_state_that_was_replaced_beside_a_reader_leaves_no_descriptor(tmp_path):
    with closing(Sums(tmp_path)) as machine, reader_of(machine):
        machine.rebuild(SimpleNamespace(saved=b"1"), lambda _: None)
        machine.reclaim_space()
    assert open_files(tmp_path) == []


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_child_has_no_descriptor_of_a_closed_state(tmp_path):
    with reader_of(machine := Sums(tmp_path)):
        machine.close()
    if (child := os.fork()) == 0:
        try:
            os._exit(len(open_files(tmp_path)))
        finally:
            os._exit(1)
    Sums(tmp_path).close()
    assert os.waitpid(child, 0) == (child, 0)
