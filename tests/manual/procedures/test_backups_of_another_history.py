"""A backup never deletes one of another history, as when a schedule goes on after a cluster has lost its volumes."""

import asyncio
import math

import pytest
from host_cluster import Notebook

from pyraft.host import Host, HostOptions
from pyraft.host.backup import save, save_all, save_archive, verify, verify_all

pytestmark = pytest.mark.slow


def in_new_cluster(work, cluster="shop", **writes):
    """Begin an empty cluster of one with so many `writes` for each group, and return the result of `work(host)`."""

    async def scenario():
        options = HostOptions(cluster=cluster, node=1, founders={1: "127.0.0.1:0"}, data_dir=None, tick_seconds=0.01)
        async with await Host.open(options) as host:
            for name, count in writes.items():
                group = await host.open_group(name, Notebook())
                for _ in range(count):
                    await group.propose(b"x")
            return await work(host)

    return asyncio.run(scenario())


def files_in(folder):
    return {path.name: path.read_bytes() for path in folder.iterdir()}


def saving(path, **how):
    return lambda host: save(next(iter(host.groups.values())), path, **how)


@pytest.mark.parametrize("later", [{"main": 1}, {"other": 20}, {"cluster": "other", "main": 20}])
def test_file_of_another_history_is_kept_once_and_with_a_warning(tmp_path, caplog, later):
    in_new_cluster(saving(file := tmp_path / "a.backup"), main=9)
    good = file.read_bytes()
    (tmp_path / "a.backup.1.old").write_bytes(b"taken")

    async def twice(host):
        await saving(file)(host)
        await saving(file)(host)

    in_new_cluster(twice, **later)
    assert files_in(tmp_path) == {"a.backup": file.read_bytes(), "a.backup.1.old": b"taken", "a.backup.2.old": good}
    assert verify(file) != verify(tmp_path / "a.backup.2.old")
    assert caplog.text.count("is kept as a.backup.2.old") == 1


@pytest.mark.parametrize("is_stale", [False, True])
def test_older_backup_of_the_same_history_leaves_no_second_file_if_it_is_stale_or_overlaps(tmp_path, is_stale):
    file = tmp_path / "a.backup"

    async def scenario(host):
        group = host.groups["main"]
        await save(group, file)
        older = [piece async for piece in group.backup()]

        async def save_newer():
            await group.propose(b"later")
            await save(group, file)

        async def pieces():
            if not is_stale:
                await save_newer()
            for piece in older:
                yield piece

        if is_stale:
            await save_newer()
        await save_archive(pieces(), file, stale=is_stale)

    in_new_cluster(scenario, main=1)
    assert files_in(tmp_path).keys() == {"a.backup"}


def test_file_that_is_no_backup_is_replaced(tmp_path):
    (tmp_path / "a.backup").write_bytes(b"notes")
    in_new_cluster(saving(tmp_path / "a.backup"), main=1)
    assert files_in(tmp_path).keys() == {"a.backup"}


def test_whole_set_is_kept_if_one_group_shows_another_history_and_can_be_used_under_its_old_names(tmp_path):
    folder = tmp_path / "set"
    in_new_cluster(lambda host: save_all(host, folder), busy=9, quiet=1)
    good = verify_all(folder)

    async def twice(host):
        await save_all(host, folder)
        await save_all(host, folder)

    in_new_cluster(twice, busy=1, quiet=9)
    assert sorted(path.name for path in folder.glob("*.old")) == ["busy.backup.1.old", "quiet.backup.1.old"]
    (tmp_path / "old").mkdir()
    for path in folder.glob("*.old"):
        path.rename(tmp_path / "old" / path.name.removesuffix(".1.old"))
    assert verify_all(tmp_path / "old", unlisted=True) == good != verify_all(folder)


def test_stale_set_replaces_a_newer_one(tmp_path):
    in_new_cluster(lambda host: save_all(host, tmp_path), main=9)
    in_new_cluster(lambda host: save_all(host, tmp_path, max_age=math.inf), main=1)
    assert files_in(tmp_path).keys() == {"main.backup", "contents.json"}


def test_file_of_a_vanished_group_outlasts_that_of_a_later_group_with_its_name(tmp_path):
    async def with_and_without(host):
        await save_all(host, tmp_path)
        await host.destroy_group("gone")
        await save_all(host, tmp_path)

    in_new_cluster(with_and_without, main=1, gone=9)
    good = (tmp_path / "gone.backup.old").read_bytes()
    in_new_cluster(with_and_without, main=9, gone=1)
    assert good in files_in(tmp_path).values()
