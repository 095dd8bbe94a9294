"""Snapshots, marks, restored directories and backup sets on a real disk, whichever step the power fails at."""

import asyncio
import errno
from contextlib import closing, suppress
from functools import partial
from unittest.mock import patch

import pytest
from needs import needs_recorder
from power_cuts import FAULTS, PowerCuts, acknowledge
from small_snapshots import FILES, GROUP, archive, assert_whole, begin, finish, in_memory, make

from pyraft.disk.directory import DataDirectoryError, kind_of
from pyraft.disk.files import DiskFiles
from pyraft.disk.identity import group_number
from pyraft.host.backup import SetWriter, restore, save_archive, verify, verify_all
from pyraft.host.log.first_start import leave_kind_open, take_kind
from pyraft.host.log.kinds import choose_kind, find_kind
from pyraft.host.snapshots.manifest import Blocks
from pyraft.host.snapshots.store import snapshots_in

pytestmark = [pytest.mark.long, needs_recorder]

# -- snapshots


def write(root):
    make(snapshots_in(root))


def move(root):
    writer = snapshots_in(root).begin(GROUP)
    for name, data in FILES.items():
        (root / name).write_bytes(data)
        writer.move(name, root / name)
    finish(writer)


def move_from_another_disk(root):
    with patch.object(DiskFiles, "take", side_effect=OSError(errno.EXDEV, "another disk")):
        move(root)


def receive(root):
    with in_memory() as source, closing(snapshots_in(root).receive(GROUP, source.manifest)) as arriving:
        for number in sorted(arriving.missing):
            arriving.put(number, source.block(*Blocks(source.manifest).find(number)))
        arriving.finish()


def check_snapshot(root, acknowledged):
    if "done" in acknowledged or any(root.glob(f"snapshots/{GROUP}/5-*")):
        assert_whole(snapshots_in(root), in_memory().snapshot())


@pytest.mark.parametrize("work", [write, move, move_from_another_disk, receive])
def test_snapshot_is_whole_once_it_has_its_name_and_stays_once_it_is_finished(work):
    PowerCuts(check_snapshot).during(work)


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("work", [write, receive])
def test_snapshot_that_is_finished_at_the_second_attempt_stays(work, fault):
    PowerCuts(check_snapshot).after_each(fault, work, then=work)


@pytest.mark.parametrize("work", [write, receive])
def test_repaired_snapshot_stays_repaired(work):
    def write_damaged(root):
        write(root)
        next(root.rglob("state")).write_bytes(FILES["state"].upper())

    PowerCuts(check_snapshot, write_damaged).after(work)


def write_twice_at_once(root):
    store = snapshots_in(root)
    first, second = begin(store), begin(store)
    with suppress(OSError):
        finish(first)
    finish(second)
    acknowledge(second=True)


def do_nothing(root):
    pass


def test_snapshot_stays_although_an_equal_one_has_failed_to_sync_its_name():
    def check(root, acknowledged):
        if "second" in acknowledged:
            assert_whole(snapshots_in(root), in_memory().snapshot())

    PowerCuts(check).after_each("failed sync", write_twice_at_once, then=do_nothing)


def copy(root):
    in_memory().copy("state", root / "copy")


def test_file_copied_out_of_a_snapshot_keeps_its_contents():
    def check(root, acknowledged):
        assert (root / "copy").read_bytes() == FILES["state"]

    PowerCuts(check, lambda root: (root / "copy").touch()).after(copy)


# -- marks


def add_mark(root):
    snapshots_in(root).marks.add(GROUP, 30, first_needed=20)


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("earlier", [[], [19, 20]], ids=["first", "third"])
def test_mark_of_a_failed_request_stays_with_those_that_are_still_needed(earlier, fault):
    def prepare(root):
        for key in earlier:
            snapshots_in(root).marks.add(GROUP, key, first_needed=0)

    def check(root, acknowledged):
        if "done" in acknowledged:
            assert snapshots_in(root).marks.of(GROUP) == [*earlier[1:], 30]

    PowerCuts(check, prepare).after_each(fault, add_mark, then=add_mark)


# -- restores


def start(root, kind=""):
    directory = root / "node"
    take_kind(directory, kind)
    return find_kind(choose_kind(directory, kind)).open(directory, cluster="new", cluster_id="id", node=1)


def restore_node(kind, root):
    restore(root / "backup", root / "node", cluster="new", node=1, founders={1: "127.0.0.1:1"}, log=kind)


def is_restored(root):
    """Return False if a start refuses the directory, or finds it as it was before the restore."""
    try:
        log = start(root)
    except DataDirectoryError:
        return False
    with closing(log):
        number = group_number("a")
        if log.groups:
            assert_whole(snapshots_in(root / "node"), log.load(number).snapshot(), number)
        else:
            assert not (root / "node" / "snapshots" / str(number)).exists(), "half a restore is taken for a new node"
        return bool(log.groups)


@pytest.mark.parametrize(("kind", "was_started"), [("", False), ("segments", True), ("sqlite", False)])
def test_restore_is_complete_or_can_be_repeated(kind, was_started):
    def prepare(root):
        (root / "backup").write_bytes(archive())
        if was_started:
            start(root).close()

    def check(root, acknowledged):
        if not is_restored(root):
            assert "done" not in acknowledged
            restore_node(kind, root)
            assert is_restored(root)

    cuts = PowerCuts(check, prepare)
    # SQLite adds hundreds of crash states, all within a directory that a repeated restore deletes.
    (cuts.after if kind == "sqlite" else cuts.during)(partial(restore_node, kind))


def leave_choice(root):
    leave_kind_open(root / "node")


def test_first_start_may_still_choose_the_kind_of_log():
    def check(root, acknowledged):
        start(root, "sqlite").close()
        assert kind_of(root / "node") == "sqlite"

    PowerCuts(check, lambda root: start(root, "segments").close()).after(leave_choice)


# -- backup sets


def back_up(groups, index, root, *, keep_others=False):
    async def pieces(group):
        yield archive(group, index)

    writer = SetWriter(root / "set")
    for group in groups:
        asyncio.run(save_archive(pieces(group), writer.path(group)))
    writer.finish(groups, keep_others=keep_others)


def indexes_in_set(root):
    return {backup.group: backup.index for backup in verify_all(root / "set")}


def test_new_backup_set_is_whole_once_it_has_its_list():
    def check(root, acknowledged):
        if "done" in acknowledged or (root / "set" / "contents.json").exists():
            assert indexes_in_set(root) == {"a": 5, "b": 5}

    PowerCuts(check).during(partial(back_up, ["a", "b"], 5))


@pytest.mark.parametrize("keep_others", [False, True])
def test_replaced_backup_set_is_always_the_old_or_the_new_one_and_the_next_writer_keeps_it(keep_others):
    old, new = {"a": 5, "b": 5, "c": 5}, {"a": 9, "b": 9} | ({"c": 5} if keep_others else {})

    def prepare(root):
        back_up(["a", "b", "c"], 5, root)

    def check(root, acknowledged):
        found = indexes_in_set(root)
        assert found == new or (found == old and "done" not in acknowledged)
        SetWriter(root / "set")
        assert indexes_in_set(root) == found
        assert {backup.group: backup.index for backup in map(verify, root.glob("set/*.backup"))} == found

    PowerCuts(check, prepare).during(partial(back_up, ["a", "b"], 9, keep_others=keep_others))
