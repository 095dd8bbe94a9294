"""A command that root runs on a node's directory leaves files that the directory's owner can read."""

import os

import pytest
from deployment import simulate

from pyraft.__main__ import main as pyraft
from pyraft.host.backup import restore, save

USER = (10001, 10002)

pytestmark = [pytest.mark.slow, pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")]


def owners(folder):
    return {(path.lstat().st_uid, path.lstat().st_gid) for path in (folder, *folder.rglob("*"))}


@pytest.fixture
def volume(tmp_path):
    async def backed_up(cluster):
        await cluster.found({"g": [1]})
        await cluster.call(1, save(cluster.group(1, "g"), tmp_path / "backup"))

    simulate(backed_up, tmp_path)
    (tmp_path / "volume").mkdir()
    os.chown(tmp_path / "volume", *USER)
    return tmp_path / "volume"


def restore_into(directory, volume):
    restore(volume.parent / "backup", directory, cluster="new", node=1, founders={1: "a:1", 2: "b:1"}, log="segments")


@pytest.mark.parametrize("place", [".", "new/node"])
def test_files_written_by_root_belong_to_the_owner_of_the_volume(volume, place):
    directory = str(volume / place)
    restore_into(directory, volume)
    assert owners(volume) == {USER}
    for command in (
        ["show", directory],
        ["recover", directory, "--yes"],
        ["migrate-log", "--from", "segments", "--to", "sqlite", directory],
        ["migrate-log", "--from", "sqlite", "--to", "segments", directory],
    ):
        (volume / place / "raft.lock").unlink()
        assert pyraft(command) == 0
        assert owners(volume) == {USER}, command


def test_restore_does_not_change_the_owner_of_files_linked_from_outside_the_volume(volume, tmp_path):
    elsewhere = tmp_path / "elsewhere"
    elsewhere.mkdir()
    for name in ("soft", "hard"):
        (elsewhere / name).touch()
    (volume / "folder").symlink_to(elsewhere)
    (volume / "soft").symlink_to(elsewhere / "soft")
    (volume / "hard").hardlink_to(elsewhere / "hard")
    restore_into(volume, volume)
    assert owners(elsewhere) == {(0, 0)}
