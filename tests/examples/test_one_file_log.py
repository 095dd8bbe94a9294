"""examples/one_file_log.py is a correct log store, and keeps a second process away from its file.

Its checks with simulated power failures are in tests/rafttest/storage.
"""

import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from hypothesis import Phase, settings

from examples.one_file_log import OneFileLog, to_line
from pyraft.disk.interface import Admission, GroupRecord
from rafttest.storage import check_log_store

NOTES = GroupRecord(7, "notes", 1)


def open_in_another_process(directory):
    """Return the last line of the process's error, which is empty if it has opened the log."""
    program = "import sys, pathlib, examples.one_file_log as log; log.OneFileLog(pathlib.Path(sys.argv[1])).close()"
    command = [sys.executable, "-c", program, directory]
    ended = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)
    return ended.stderr.splitlines()[-1] if ended.returncode else ""


def test_store_passes_a_short_conformance_check():
    short = settings(max_examples=1, stateful_step_count=5, phases=[Phase.generate], derandomize=True, deadline=None)
    check_log_store(OneFileLog, short)


def test_store_keeps_its_assigned_cluster_id_after_reopening(tmp_path):
    with closing(OneFileLog(tmp_path / "node", cluster_id="")) as store:
        store.commit([Admission("admitted")])
    with closing(OneFileLog(tmp_path / "node", cluster_id="")) as store:
        assert store.identity.cluster_id == "admitted"


@pytest.mark.slow
@pytest.mark.posix
def test_second_process_is_refused_and_changes_nothing_until_the_store_is_closed(tmp_path):
    log = tmp_path / "node.log"
    with closing(OneFileLog(tmp_path)) as store:
        before = sorted(tmp_path.iterdir()), log.read_bytes()  # To read `node.lock` here would release the lock.
        refusal = open_in_another_process(tmp_path)
        assert refusal == f"OSError: {log} is locked; stop the node that uses this directory"
        assert (sorted(tmp_path.iterdir()), log.read_bytes()) == before
        store.commit([NOTES])
    assert open_in_another_process(tmp_path) == ""
    with closing(OneFileLog(tmp_path)) as store:
        assert (store.groups, store.identity.incarnation) == ({7: NOTES}, 3)


@pytest.mark.slow
@pytest.mark.posix
def test_opening_that_fails_releases_the_lock(tmp_path):
    (tmp_path / "node.log").write_bytes(to_line({"not": "an identity"}))
    with pytest.raises(TypeError) as failure:
        OneFileLog(tmp_path)
    (tmp_path / "node.log").unlink()
    assert open_in_another_process(tmp_path) == ""
    del failure  # Until now, its traceback has kept the object alive.


@pytest.mark.posix
def test_process_that_has_not_closed_the_store_can_open_it_again(tmp_path):
    with closing(OneFileLog(tmp_path)) as first:
        first.commit([NOTES])
        with closing(OneFileLog(tmp_path)) as second:
            assert second.groups == {7: NOTES}


def test_subclass_that_skips_init_inherits_a_working_close(tmp_path):
    class Elsewhere(OneFileLog):
        def __init__(self):
            self._file = os.open(tmp_path / "elsewhere", os.O_WRONLY | os.O_CREAT)

    store = Elsewhere()
    store.close()
    with pytest.raises(RuntimeError):
        store.commit([NOTES])


@pytest.mark.slow
@pytest.mark.posix
def test_subclass_with_its_own_close_releases_the_lock_when_it_is_dropped(tmp_path):
    class Closing(OneFileLog):
        def close(self):
            os.close(self._file)

    Closing(tmp_path).close()
    assert open_in_another_process(tmp_path) == ""


def test_subclass_keeps_a_lock_file_of_its_own(tmp_path):
    class Locking(OneFileLog):
        def __init__(self, directory):
            self._lock_file = (directory / "own.lock").open("w")
            super().__init__(directory)

        def _unlock(self):
            self._lock_file.close()

    with closing(Locking(tmp_path)) as store:
        assert not store._lock_file.closed
    assert not store._lock_file.closed
    store._unlock()
