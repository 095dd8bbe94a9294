"""A restored or converted directory takes the log backend of its first start, and survives a kill on the way."""

import asyncio
import math
import shutil
import sys

import pytest

from pyraft.disk.directory import kind_of
from pyraft.host import DataDirectoryError, GroupOptions, Host, HostOptions, Limits
from pyraft.host.__main__ import main
from pyraft.host.backup import ArchiveError, restore, restore_all, save_all, verify
from pyraft.host.conversion import first_members, write_directory, write_groups
from pyraft.host.log.migration import migrate
from pyraft.host.runtime import opening
from pyraft.processes import free_ports

FOUNDERS = {1: f"127.0.0.1:{free_ports(1)[0]}"}
NEW = {"cluster": "c", "node": 1, "founders": FOUNDERS}


class Count:
    def __init__(self, value=0):
        self.value = value

    def apply(self, requests):
        self.value += len(requests)
        return [b""] * len(requests)

    def capture(self):
        value = self.value
        return lambda: b"%d" % value

    def install(self, data):
        self.value = int(data)


def options(directory, log="", **more):
    return HostOptions(**{**NEW, **more}, data_dir=directory, log=log, listen="127.0.0.1:0", tick_seconds=0.005)


def count(directory, log="", backup=None, **more):
    """Start a node, add one, and return the sum."""

    async def life():
        async with await Host.open(options(directory, log)) as host:
            group = await host.open_group("count", machine := Count(), **more)
            await group.propose(b"one")
            if backup:
                await save_all(host, backup)
            return machine.value

    return asyncio.run(life())


@pytest.fixture(scope="module")
def backup(tmp_path_factory):
    """A set with one group, which has counted to 1."""
    root = tmp_path_factory.mktemp("backup")
    count(root / "data", backup=root / "set")
    return root / "set"


def by_command(backup, directory):
    words = ["restore", backup / "count.backup", directory, "--name", "c", "--node", "1", f"1={FOUNDERS[1]}"]
    assert main(list(map(str, words))) == 0


def by_conversion(_, directory):
    members = first_members(FOUNDERS, [1])
    write_directory(
        directory, Count(1), members, cluster="c", cluster_id="0" * 32, group="count", node=1, index=5, term=1
    )


MAKERS = {
    "restore": lambda backup, directory: restore(backup / "count.backup", directory, **NEW),
    "restore_all": lambda backup, directory: restore_all(backup, directory, **NEW),
    "command": by_command,
    "write_directory": by_conversion,
    "write_groups": lambda _, path: write_groups(options(path), {"count": (Count(1), [1])}, cluster_id="0" * 32),
}


@pytest.mark.slow
@pytest.mark.parametrize("make", MAKERS.values(), ids=MAKERS)
def test_restored_or_converted_directory_adopts_the_log_backend_of_its_first_start(make, backup, tmp_path):
    make(backup, tmp_path)
    assert count(tmp_path, "sqlite") == 2
    assert {path.name for path in tmp_path.iterdir()} <= {"raft.db", "raft.kind", "raft.lock", "raft.mark", "snapshots"}
    with pytest.raises(DataDirectoryError, match="holds a log of the kind sqlite"):
        count(tmp_path, "segments")


def test_data_directory_refuses_another_log_backend_once_a_restore_or_a_start_has_chosen_one(backup, tmp_path):
    restore_all(backup, tmp_path / "chosen", **NEW, log="segments")
    restore_all(backup, tmp_path / "used", **NEW)
    assert count(tmp_path / "used") == 2
    for name in ("chosen", "used"):
        with pytest.raises(DataDirectoryError, match="holds a log of the kind segments"):
            count(tmp_path / name, "sqlite")


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["segments", "rocksdb"])
def test_migrate_from_sqlite_accepts_a_freshly_restored_directory(kind, backup, tmp_path):
    if kind == "rocksdb":
        pytest.importorskip("rocksdict", reason="the extra rocksdb is not installed")
    by_command(backup, tmp_path)
    assert migrate(tmp_path, "sqlite", kind).groups == 1
    assert kind_of(tmp_path) == kind
    with pytest.raises(DataDirectoryError, match="holds a log of the kind"):
        count(tmp_path, "sqlite")
    assert count(tmp_path, kind) == 2


def images_during(work, directory):
    """Return copies of what a kill would leave of a directory, after each call of `work` that has changed it."""
    images, last = [], None

    def look(frame, event, function):
        nonlocal last
        if event == "c_return" and function.__name__ in ("rename", "unlink", "rmdir", "mkdir", "fsync", "close"):
            files = sorted((path, path.stat().st_size > 0) for path in directory.rglob("*"))
            if files != last:
                last = files
                images.append(shutil.copytree(directory, directory.with_name(f"image-{len(images)}")))

    sys.setprofile(look)
    try:
        work()
    finally:
        sys.setprofile(None)
    return images


@pytest.mark.long
@pytest.mark.parametrize("log", ["sqlite", pytest.param("", marks=pytest.mark.extended)])
def test_restored_data_survives_a_kill_at_any_point_of_the_first_start(log, backup, tmp_path):
    restore_all(backup, directory := tmp_path / "data", **NEW)
    images = images_during(lambda: opening._open(directory, options(directory, "sqlite"), "", 1).close(), directory)
    assert {kind_of(image) for image in images} == {"segments", "sqlite"}
    for image in images:
        assert count(image, log) == 2
        assert len([name for name in ("raft.db", "raft.segments", "migration") if (image / name).exists()]) == 1


def start_without_groups(directory, **more):
    async def life():
        await (await Host.open(options(directory, "sqlite", **more))).close()

    asyncio.run(life())


@pytest.mark.slow
def test_restore_overwrites_an_existing_log_only_if_it_is_empty_and_belongs_to_the_same_node(backup, tmp_path, caplog):
    start_without_groups(tmp_path / "empty")
    by_command(backup, tmp_path / "empty")
    assert "without any group, which is replaced" in caplog.text
    assert count(tmp_path / "empty", "sqlite") == 2
    start_without_groups(tmp_path / "other", cluster="other")
    for name, problem in (("empty", "holds groups already"), ("other", "is already the data directory of a node")):
        with pytest.raises(DataDirectoryError, match=problem):
            restore_all(backup, tmp_path / name, **NEW)
    assert count(tmp_path / "empty") == 3


@pytest.mark.long
@pytest.mark.extended
def test_a_restore_over_an_empty_log_may_be_killed_and_repeated(backup, tmp_path):
    start_without_groups(directory := tmp_path / "data")
    for image in images_during(lambda: restore_all(backup, directory, **NEW), directory):
        try:
            restore_all(backup, image, **NEW)
        except DataDirectoryError as error:
            assert error.problem == "holds groups already"  # noqa: PT017  # it had ended
        assert count(image, "sqlite") == 2


def test_single_file_of_a_backup_set_verifies_and_restores_without_contents_json(backup, tmp_path):
    here = shutil.copytree(backup, tmp_path / "set")
    assert [main(["verify", str(path)]) for path in sorted(here.iterdir())] == [0, 0]
    with pytest.raises(ArchiveError, match="the list of a backup directory's contents"):
        verify(here / "contents.json")
    (here / "count.backup").rename(tmp_path / "count.backup")
    assert main(["verify", str(here / "contents.json")]) == 1
    by_command(tmp_path, tmp_path / "data")
    assert count(tmp_path / "data") == 2


def test_size_and_entry_limits_accept_floats(tmp_path):
    assert Limits(message_bytes=4e6).message_bytes == 4_000_000
    assert count(tmp_path, options=GroupOptions(catch_up_entries=math.inf, catch_up_bytes=4e6)) == 1
