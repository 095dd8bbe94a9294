"""What a SqliteStorage refuses: invalid arguments, writes that would damage the log, and calls after `close`."""

import math
import subprocess
import sys

import pytest
from test_sqlite_storage import contents, entries, fill, received
from test_storage_policy import Leader

from pyraft import NO_LIMIT, Ready, SnapshotOutOfDateError, StorageError
from pyraft.io import SqliteStorage
from raftpb import ConfState, Entry, HardState

MEMBERS = ConfState([1])


def test_refused_save_changes_neither_the_open_storage_nor_its_file(tmp_path):
    with SqliteStorage(tmp_path / "log", create=True) as log:
        fill(log)
        log.save(Ready(hard_state=HardState(2, 1, 4)))
        before = contents(log)
        for error, write in [
            (SnapshotOutOfDateError, lambda: Ready(snapshot=received(2))),
            (ValueError, lambda: Ready(entries=entries(6, 6) + entries(8, 8))),
            (ValueError, lambda: Ready(snapshot=received(9), entries=entries(11, 11))),
            (ValueError, lambda: Ready(hard_state=HardState(1, 1, 4))),
            (ValueError, lambda: Ready(hard_state=HardState(2, 0, 4))),
            (ValueError, lambda: Ready(hard_state=HardState(2, 2, 4))),
            (TypeError, lambda: Ready(entries=[Entry(term=1, index=6, data="text")])),
            (TypeError, lambda: Ready(entries=[Entry(term=1.5, index=6)])),
        ]:
            with pytest.raises(error):
                log.save(write())
            assert contents(log) == before
    with SqliteStorage(tmp_path / "log") as log:
        assert contents(log) == before


@pytest.mark.parametrize(
    ("error", "argument", "call"),
    [
        (TypeError, "id", lambda log, node: log.claim(1.0, "group")),
        (ValueError, "id", lambda log, node: log.claim(-1, "group")),
        (ValueError, "group", lambda log, node: log.claim(1, "")),
        (TypeError, "replace", lambda log, node: log.claim(1, "group", replace="no")),
        (TypeError, "every", lambda log, node: log.needs_snapshot(node, every=1.5)),
        (ValueError, "every", lambda log, node: log.needs_snapshot(node, every=-1)),
        (TypeError, "index", lambda log, node: log.keep_snapshot(2.0, MEMBERS, b"")),
        (ValueError, "index", lambda log, node: log.keep_snapshot(-1, MEMBERS, b"")),
        (TypeError, "conf_state", lambda log, node: log.keep_snapshot(2, [1], b"")),
        (ValueError, "log_per_snapshot", lambda log, node: SqliteStorage(":memory:", log_per_snapshot=math.inf)),
    ],
)
def test_invalid_argument_raises_an_error_that_names_it(error, argument, call):
    leader = Leader()
    with pytest.raises(error, match=f"{argument} is "):
        call(leader.log, leader.node)


@pytest.mark.parametrize(
    "call",
    [
        pytest.param(lambda log, node: log.save(Ready()), id="save"),
        pytest.param(lambda log, node: log.claim(1, "group"), id="claim"),
        pytest.param(lambda log, node: log.needs_snapshot(node), id="needs_snapshot"),
        pytest.param(lambda log, node: log.keep_snapshot(1, MEMBERS, b""), id="keep_snapshot"),
        pytest.param(lambda log, node: log.initial_state(), id="initial_state"),
        pytest.param(lambda log, node: log.entries(2, 3, NO_LIMIT), id="entries"),
        pytest.param(lambda log, node: log.term(2), id="term"),
        pytest.param(lambda log, node: log.first_index(), id="first_index"),
        pytest.param(lambda log, node: log.snapshot(), id="snapshot"),
        pytest.param(lambda log, node: log.snapshot_metadata(), id="snapshot_metadata"),
    ],
)
def test_call_of_a_closed_storage_raises_storage_error(call):
    leader = Leader()
    leader.log.close()
    with pytest.raises(StorageError, match="it is closed"):
        call(leader.log, leader.node)


FORKING = """
import os, sys
from pyraft import MisuseError, Ready
from pyraft.io import SqliteStorage
from raftpb import Entry

log = SqliteStorage(sys.argv[1], create=True)
log.save(Ready(entries=[Entry(term=1, index=1)]))
if os.fork() == 0:
    log.close()
    try:
        log.last_index()
    except MisuseError:
        sys.exit(0)
    sys.exit("the child could use the storage")
assert os.wait()[1] == 0
log.save(Ready(entries=[Entry(term=1, index=2)]))
log.close()
"""


@pytest.mark.posix
@pytest.mark.slow
def test_forked_child_that_closes_an_inherited_storage_and_exits_leaves_the_parents_files_alone(tmp_path):
    ended = subprocess.run([sys.executable, "-c", FORKING, tmp_path / "log"], capture_output=True, check=False)
    assert (ended.returncode, ended.stderr) == (0, b"")
    with SqliteStorage(tmp_path / "log") as log:
        assert log.last_index() == 2
