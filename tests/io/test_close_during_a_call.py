"""`SqliteStorage.close` on top of another call in the same thread, as in a signal handler."""

import sys
from contextlib import suppress
from itertools import count
from threading import Thread

import pytest

from pyraft import Ready, StorageError
from pyraft.io import SqliteStorage, StorageLockedError
from raftpb import ConfState, Entry, HardState

MEMBERS = ConfState([1])


def save(storage, index):
    storage.save(Ready(hard_state=HardState(1, 1, index), entries=[Entry(term=1, index=index)], must_sync=True))


def with_an_entry(path):
    storage = SqliteStorage(path, create=True)
    save(storage, 1)
    return storage


def close_during(storage, call, step):
    """Close the storage at the given function call or return within `call`. Return False if there are fewer."""
    steps, ended = count(), []

    def interrupt(*_):
        if next(steps) == step:
            storage.close()

    def run():
        sys.setprofile(interrupt)
        with suppress(StorageError):
            call(storage)
        sys.setprofile(None)
        ended.append(True)

    thread = Thread(target=run, daemon=True)
    thread.start()
    thread.join(10)
    assert ended
    return next(steps) > step


@pytest.mark.parametrize(
    "call",
    [
        pytest.param(lambda storage: save(storage, 2), id="save"),
        pytest.param(lambda storage: storage.keep_snapshot(1, MEMBERS, b"state"), id="keep_snapshot"),
        pytest.param(lambda storage: storage.claim(1, "group"), id="claim"),
        pytest.param(SqliteStorage.close, id="close"),
    ],
)
def test_storage_close_at_any_point_of_another_call_returns_and_closes_the_storage(call):
    for step in count():
        storage = with_an_entry(":memory:")
        if not close_during(storage, call, step):
            break
        with pytest.raises(StorageError, match="it is closed"):
            storage.last_index()
    assert step > 10


def test_second_close_releases_the_file_lock_after_a_close_during_a_call(tmp_path):
    with with_an_entry(tmp_path / "log") as storage:
        with pytest.raises(StorageError, match="it is closed"):
            storage.keep_snapshot(1, MEMBERS, iter(storage.close, None))
        with pytest.raises(StorageLockedError):
            SqliteStorage(tmp_path / "log")
    with SqliteStorage(tmp_path / "log") as reopened:
        assert (reopened.first_index(), reopened.last_index()) == (1, 1)


def test_storage_subclass_closed_inside_another_storages_call_releases_its_file_lock(tmp_path):
    class Subclass(SqliteStorage):
        def close(self):
            super().close()

    storage = Subclass(tmp_path / "log", create=True)
    with_an_entry(":memory:").keep_snapshot(1, MEMBERS, iter(storage.close, None))
    SqliteStorage(tmp_path / "log").close()
