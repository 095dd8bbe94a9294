"""A backup of a host or of either store deletes what a killed backup has left, and nothing else."""

import asyncio
import os
from contextlib import closing

import pytest

from examples.large_state import Words
from examples.raftexample.ctl import backup_file
from examples.shardkv.backup_file import Writer
from examples.shardkv.meta.cluster_map import ClusterMap
from pyraft.disk.unfinished import create_unfinished
from pyraft.host import Host, HostOptions
from pyraft.host.backup import save


def host(path):
    async def back_up():
        options = HostOptions(cluster="shop", node=1, founders={1: "127.0.0.1:0"}, data_dir=None)
        async with await Host.open(options) as node:
            await save(await node.open_group("words", Words()), path)

    asyncio.run(back_up())


def raftexample(path):
    backup_file.write(path, 2, {b"key": b"value"})


def shardkv(path):
    with closing(Writer(path, ClusterMap())) as writer:
        writer.finish()


@pytest.mark.parametrize("back_up", [host, raftexample, shardkv])
def test_backup_deletes_the_unfinished_file_of_an_earlier_one_only_when_its_writer_has_gone(back_up, tmp_path):
    file = tmp_path / "store.backup"
    others = {tmp_path / name for name in ("store.backup.my.part", "other.backup.12345678.part")}
    for other in others:
        other.write_bytes(b"mine")
    descriptor, unfinished = create_unfinished(file)
    os.write(descriptor, b"half")
    back_up(file)
    assert set(tmp_path.iterdir()) == {file, unfinished, *others}
    os.close(descriptor)
    back_up(file)
    assert set(tmp_path.iterdir()) == {file, *others}
