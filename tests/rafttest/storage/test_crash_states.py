"""The model of which file changes survive a power failure, and the recorder that observes those changes."""

import ctypes
import mmap
import os
from itertools import product
from pathlib import Path
from random import Random
from typing import Any

import pytest
from needs import needs_recorder

from examples.one_file_log import OneFileLog, to_line
from rafttest.storage import CrashError, RecordingError, check_crashes
from rafttest.storage.disk import SECTOR, Cut, Disk, File


def contents(file: File) -> set[bytes]:
    """All that the file may hold after a power failure."""
    cut = Cut({(0, "a"): 1}, (), {1: (file.certain, file.changes)}, frozenset({0}))
    return {tree["a"] or b"" for tree in trees(cut)}


def trees(cut: Cut) -> list[dict[str, bytes | None]]:
    pending = cut.pending()
    choices = product(*(change.masks() for change in pending))
    numbers = [change.number for change in pending]
    return [cut.tree(dict(zip(numbers, masks, strict=True))) for masks in choices]


def test_crash_keeps_a_synced_write_and_may_lose_a_later_unsynced_one() -> None:
    file = File()
    file.write(1, "", 0, b"one")
    file.sync()
    file.write(2, "", 3, b" two")
    assert contents(file) == {b"one", b"one two"}


def test_file_that_was_moved_into_a_synced_directory_does_not_return_to_its_unsynced_one() -> None:
    disk = Disk("/root")
    disk.create(1, "", "/root/to", 11, is_directory=True)
    disk.sync_everything()
    disk.create(2, "", "/root/moved", 12, is_directory=False)
    disk.create(3, "", "/root/other", 13, is_directory=False)
    disk.rename(4, "", "/root/moved", "/root/to/moved")
    disk.sync_names(11)
    assert [sorted(tree) for tree in trees(disk.cut())] == [["to", "to/moved"], ["other", "to", "to/moved"]]


def test_a_write_is_torn_between_sectors_and_not_within_one() -> None:
    file = File(b"a" * 3 * SECTOR)
    file.write(1, "", 0, b"b" * 2 * SECTOR)
    parts = {b"aa", b"ab", b"ba", b"bb"}
    assert contents(file) == {bytes(one for one in part for _ in range(SECTOR)) + b"a" * SECTOR for part in parts}


def test_writes_to_one_sector_persist_in_order() -> None:
    file = File(b"--")
    file.write(1, "", 0, b"1")
    file.write(2, "", 1, b"2")
    assert contents(file) == {b"--", b"1-", b"12"}


def test_crash_may_keep_a_later_write_and_leave_zeros_in_place_of_an_earlier_one() -> None:
    file = File()
    file.write(1, "", 0, b"a" * SECTOR)
    file.write(2, "", SECTOR, b"b")
    assert bytes(SECTOR) + b"b" in contents(file)


def test_write_after_a_truncation_persists_only_with_the_truncation() -> None:
    file = File(b"old" * SECTOR)
    file.resize(1, "", 0)
    file.write(2, "", 0, b"new")
    assert contents(file) == {b"old" * SECTOR, b"", b"new"}


def test_data_lost_by_a_failed_sync_is_not_made_durable_by_a_later_sync() -> None:
    file = File()
    file.write(1, "", 0, b"a" * SECTOR)
    file.fail_sync()
    file.write(2, "", SECTOR, b"b")
    file.sync()
    assert contents(file) == {bytes(SECTOR) + b"b", b"a" * SECTOR + b"b"}
    file.write(3, "", 0, b"a" * SECTOR)
    file.sync()
    assert contents(file) == {b"a" * SECTOR + b"b"}


def test_synchronous_write_does_not_make_earlier_writes_durable() -> None:
    file = File()
    file.write(1, "", 0, b"a" * SECTOR)
    file.write(2, "", SECTOR, b"b")
    file.sync_last(fails=False)
    assert contents(file) == {bytes(SECTOR) + b"b", b"a" * SECTOR + b"b"}


def test_directory_entry_change_may_be_lost_until_the_directory_is_synced() -> None:
    disk = Disk("/root", numbers={100: 0})
    disk.create(1, "", "/root/new", 101, is_directory=False)
    disk.files[1].write(2, "", 0, b"data")
    disk.files[1].sync()
    assert trees(disk.cut()) == [{}, {"new": b"data"}]
    disk.rename(3, "", "/root/new", "/root/log")
    disk.sync_names(100)
    assert trees(disk.cut()) == [{"log": b"data"}]
    disk.unlink(4, "", "/root/log")
    assert trees(disk.cut()) == [{"log": b"data"}, {}]


def test_journaling_file_system_persists_new_files_in_creation_order_and_all_of_them_on_any_sync() -> None:
    disk = Disk("/root", has_journal=True, numbers={100: 0})
    for number, name in enumerate("ab", start=1):
        disk.create(number, "", f"/root/{name}", 100 + number, is_directory=False)
    assert trees(disk.cut()) == [{}, {}, {"a": b""}, {"a": b"", "b": b""}]
    disk.sync_names(102)
    assert trees(disk.cut()) == [{"a": b"", "b": b""}]


def test_fdatasync_of_an_in_place_overwrite_persists_no_directory_entries() -> None:
    disk = Disk("/root", has_journal=True, numbers={100: 0})
    disk.create(1, "", "/root/log", 101, is_directory=False)
    log = disk.files[1]
    log.write(2, "", 0, b"one")
    disk.sync_names(101, of_data=True)
    log.sync()
    assert trees(disk.cut()) == [{"log": b"one"}], "it has grown, which is written to the journal"
    disk.create(3, "", "/root/new", 102, is_directory=False)
    log.write(4, "", 0, b"two")
    disk.sync_names(101, of_data=True)
    log.sync()
    assert trees(disk.cut()) == [{"log": b"two"}, {"log": b"two", "new": b""}]
    disk.sync_names(101)
    assert trees(disk.cut()) == [{"log": b"two", "new": b""}]


@pytest.mark.parametrize("has_journal", [False, True])
def test_simulated_crash_that_keeps_all_unsynced_changes_leaves_files_exactly_as_written(has_journal: bool) -> None:
    """A simulated disk tracks each file change as synced or unsynced, and a crash keeps some of the unsynced ones. A
    change that it failed to track would always be lost, and never tested as a torn write. This test makes random
    changes, and simulates a crash that keeps all unsynced ones. The files must then hold exactly what was written.
    """
    for seed in range(20):
        chance, disk = Random(seed), Disk("/root", has_journal, numbers={100: 0})
        for number in range(1, 30):
            name, other = chance.sample("abc", 2)
            path, file = f"/root/{name}", disk.files.get(disk.names.get((0, name), -1))
            move = chance.choice(["write", "write", "resize", "sync", "sync names", "rename", "unlink"])
            if file is None:
                disk.create(number, "", path, 100 + number, is_directory=False)
            elif move == "write":
                file.write(number, "", chance.randrange(2 * SECTOR), chance.randbytes(1 + chance.randrange(SECTOR)))
            elif move == "resize":
                file.resize(number, "", chance.randrange(2 * SECTOR))
            elif move == "sync":
                file.sync()
            elif move == "sync names":
                disk.sync_names(100)
            elif move == "rename":
                disk.rename(number, "", path, f"/root/{other}")
            else:
                disk.unlink(number, "", path)
            cut = disk.cut()
            cached = {text: bytes(disk.files[one].cached) for (_, text), one in disk.names.items()}
            assert cut.tree({change.number: change.whole for change in cut.pending()}) == cached, (seed, number)


# -- ways to write


class Mapped(OneFileLog):
    """Appends by way of memory that is shared with the file."""

    syncs = True

    def _append(self, value: object) -> None:
        line = to_line(value)
        file = os.open(self.path, os.O_RDWR)
        begin = os.fstat(file).st_size
        os.ftruncate(file, begin + len(line))
        with mmap.mmap(file, begin + len(line)) as memory:
            memory[begin:] = line
            if self.syncs:
                memory.flush()
        os.close(file)


class MappedNotSynced(Mapped):
    """Trusts that memory which is shared with a file is as good as the file."""

    syncs = False


class Vectored(OneFileLog):
    """Writes and syncs in one call."""

    def _append(self, value: object) -> None:
        os.pwritev(self._file, [to_line(value)], os.fstat(self._file).st_size, os.RWF_DSYNC)


class Buffered(OneFileLog):
    """Writes with the functions of C's library, which call the system by themselves."""

    def _append(self, value: Any) -> None:
        libc = ctypes.CDLL(None)
        libc.fopen.restype = ctypes.c_void_p
        file = ctypes.c_void_p(libc.fopen(os.fsencode(self.path), b"a"))
        line = to_line(value)
        libc.fwrite(line, 1, len(line), file)
        libc.fclose(file)


@pytest.mark.long
@needs_recorder
@pytest.mark.parametrize("store", [Mapped, Vectored])
def test_stores_that_use_mmap_or_vectored_writes_pass_the_crash_check(store: type[OneFileLog]) -> None:
    if store is Vectored and not hasattr(os, "RWF_DSYNC"):
        pytest.skip("needs the flags of pwritev")
    assert check_crashes(store, states=60).states >= 60


@pytest.mark.long
@needs_recorder
def test_store_with_unsynced_mmap_writes_fails_the_crash_check() -> None:
    with pytest.raises(CrashError):
        check_crashes(MappedNotSynced, states=200)


@pytest.mark.slow
@needs_recorder
def test_check_crashes_raises_recording_error_for_a_store_whose_writes_it_cannot_intercept() -> None:
    with pytest.raises(RecordingError, match=r"node\.log was changed by an operation that the recorder cannot see"):
        check_crashes(Buffered, states=60)


def test_check_crashes_refuses_a_store_factory_that_cannot_be_imported() -> None:
    with pytest.raises(ValueError, match="expected a function of a module"):
        check_crashes(lambda directory: OneFileLog(Path(directory)))
