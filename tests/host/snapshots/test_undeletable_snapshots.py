"""A directory that cannot be deleted is named in a warning, and stops neither a sweep nor the work around it."""

import errno

import pytest

from pyraft.disk.files import DiskFiles
from pyraft.host.membership import Members
from pyraft.host.snapshots.manifest import Manifest
from pyraft.host.snapshots.store import SnapshotStore
from raftpb import ConfState, SnapshotMetadata

GROUP = 7
CONF = ConfState((1, 2))


class GuardedFiles(DiskFiles):
    """Cannot delete a directory that has a file `kept`, and cannot rename one that has a file `pinned`."""

    def remove(self, path):
        self._refuse(path, "kept")
        super().remove(path)

    def rename(self, old, new):
        self._refuse(old, "pinned")
        super().rename(old, new)

    def _refuse(self, directory, name):
        if name in self.names(directory):
            raise PermissionError(errno.EPERM, "Operation not permitted", name)

    def guard(self, prefix, name="kept"):
        (directory,) = self.place.glob(f"{GROUP}/{prefix}*")
        (directory / name).touch()

    def kinds(self):
        """The first word of each directory: an index, `tmp`, `incoming` or `failed`."""
        return [name.partition("-")[0] for name in self.names(str(GROUP))]


@pytest.fixture
def files(tmp_path):
    return GuardedFiles(tmp_path)


@pytest.fixture
def store(files):
    return SnapshotStore(files)


def finish(writer, index):
    return writer.finish(SnapshotMetadata(CONF, index, 1), Members(CONF), b"sessions", has_machine=False)


def make(store, index):
    return finish(store.begin(GROUP), index)


def begin_with_a_file(store):
    writer = store.begin(GROUP)
    writer.open("state").close()
    return writer


@pytest.mark.parametrize(("guard", "left"), [("kept", ["4", "tmp"]), ("pinned", ["1", "4"])])
def test_sweep_names_an_undeletable_snapshot_and_deletes_the_others(files, store, caplog, guard, left):
    *_, newest = [make(store, index) for index in (1, 2, 3, 4)]
    files.guard("1-", guard)
    store.sweep(GROUP, newest, 1)
    assert files.kinds() == left
    (obstacle,) = files.place.glob(f"*/*/{guard}")
    (warning,) = caplog.records
    assert (warning.name, warning.levelname) == ("pyraft.host", "WARNING")
    assert f"{obstacle.parent} is no longer needed, but cannot be removed" in warning.getMessage()
    obstacle.unlink()
    store.sweep(GROUP, newest, 1)
    assert files.kinds() == ["4"]


def test_sweep_of_a_start_goes_on_if_it_draws_the_name_of_an_undeletable_leftover(files, store):
    *_, newest = [make(store, index) for index in (1, 2, 3)]
    files.create(f"{GROUP}/tmp-1/kept")
    SnapshotStore(files).sweep(GROUP, newest, 1, is_start=True)
    assert files.kinds() == ["1", "3", "tmp"]


def test_leftover_that_has_failed_a_snapshot_is_swept_once_it_can_be_deleted(files, store):
    files.create(f"{GROUP}/tmp-1/kept")
    with pytest.raises(PermissionError):
        make(store, 1)
    (files.place / f"{GROUP}/tmp-1/kept").unlink()
    store.sweep(GROUP, make(store, 1), 1)
    assert files.kinds() == ["1"]


def test_abandoned_snapshot_is_swept_once_it_can_be_deleted(files, store):
    writer = begin_with_a_file(store)
    files.guard("tmp-")
    writer.abandon()
    (files.place / f"{GROUP}/tmp-1/kept").unlink()
    store.sweep(GROUP, make(store, 1), 1)
    assert files.kinds() == ["1"]


def test_undeletable_part_of_an_earlier_transfer_does_not_stop_the_next(files, store):
    with store.open(GROUP, make(store, 1)) as reader:
        described = reader.manifest.files
    files.create(f"{GROUP}/incoming-2-1-{'0' * 32}/kept")
    arrival = store.receive(GROUP, Manifest(SnapshotMetadata(CONF, 3, 1), Members(CONF), described))
    arrival.put(0, b"sessions")
    arrival.finish()
    arrival.close()
    assert files.kinds() == ["1", "3", "incoming"]


@pytest.mark.parametrize("is_damaged", [False, True])
def test_snapshot_is_made_again_although_the_spare_copy_is_undeletable(files, store, is_damaged):
    first = finish(begin_with_a_file(store), 1)
    writer = begin_with_a_file(store)
    files.guard("1-" if is_damaged else "tmp-")
    if is_damaged:
        next(files.place.glob("*/1-*/host")).write_bytes(b"damaged!")
    assert finish(writer, 1) == first
    with store.open(GROUP, first) as reader:
        assert reader.host() == b"sessions"


def test_undeletable_mark_does_not_stop_the_next(files, store):
    for key in (1, 2):
        store.marks.add(GROUP, key, 0)
    files.guard("failed-1")
    store.marks.add(GROUP, 9, 5)
    assert store.marks.of(GROUP) == [1, 9]


def test_undeletable_snapshot_that_was_made_for_sending_only_gets_a_warning(files, store, caplog):
    named = make(store, 1)
    with store.open(GROUP, make(store, 2)) as made:
        files.guard("2-")
    store.clear(made, named)
    assert files.kinds() == ["1", "tmp"]
    assert "is no longer needed, but cannot be removed" in caplog.text
