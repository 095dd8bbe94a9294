"""Durable state machines go on beside a file that cannot be deleted, and their failed captures keep nothing open."""

import errno
import sqlite3
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest
from durable_sums import KINDS, Sums

from pyraft.host import Request, SnapshotStore
from pyraft.host.replica.machine.state import ReplicaState
from pyraft.util import native


@pytest.fixture
def undeletable(monkeypatch):
    """The names that cannot be deleted."""
    names = set()

    def guarded(remove, path, **options):
        if Path(path).name in names:
            raise PermissionError(errno.EPERM, "Operation not permitted")
        remove(path, **options)

    for function in ("remove", "remove_tree"):
        monkeypatch.setattr(native, function, partial(guarded, getattr(native, function)))
    return names


@pytest.mark.parametrize("kind", KINDS.values(), ids=KINDS)
def test_undeletable_replaced_state_stops_neither_a_sync_nor_the_next_start(tmp_path, kind, undeletable, caplog):
    store = SnapshotStore()
    with closing(kind(tmp_path)) as sums:
        sums.apply([Request(1, 1, b"a 1")])
        state = ReplicaState(sums)
        state.index = 1
        state.save()
        with closing(state.capture(1)) as captured:
            snapshot = captured.write(store, 1)
        old = min(tmp_path.glob("state-0*"))
        undeletable.add(old.name)
        with store.open(1, snapshot) as reader:
            reader.attach_saved(b"installed")
            sums.install_files(reader)
        sums.apply([Request(2, 1, b"a 1")])
        sums.save(b"two")
        sums.sync()
    with closing(kind(tmp_path)) as sums:
        assert (sums.sum("a"), sums.saved()) == (2, b"two")
    assert caplog.text.count(f"{old} is no longer needed, but cannot be removed") == 2
    undeletable.clear()
    kind(tmp_path).close()
    assert not old.exists()


@pytest.mark.parametrize("kind", KINDS.values(), ids=KINDS)
def test_start_fails_beside_an_undeletable_file_that_would_fail_every_install(tmp_path, kind, undeletable):
    kind(tmp_path).close()
    state = min(tmp_path.glob("state-0*"))
    arriving = state.with_stem("arriving")
    (arriving.mkdir if state.is_dir() else arriving.touch)()
    undeletable.add(arriving.name)
    with pytest.raises(PermissionError):
        kind(tmp_path)
    undeletable.clear()
    kind(tmp_path).close()
    assert not arriving.exists()


def test_failed_capture_closes_its_connection(tmp_path):
    refused = []

    def refuse(connection):
        refused.append(connection)
        raise sqlite3.OperationalError("disk I/O error")

    with closing(Sums(tmp_path)) as sums:
        sums.set_up_connection = refuse
        with pytest.raises(OSError, match="the state cannot be copied"):
            sums.capture()
        with pytest.raises(sqlite3.ProgrammingError, match="closed database"):
            refused[0].execute("SELECT 1")
