"""Other users cannot read a value, although the operator's data directory admits them."""

import asyncio
import os
import stat

import pytest
from host_cluster import Notebook

from pyraft.host import Host, HostOptions
from pyraft.host.backup import save

pytestmark = pytest.mark.posix

VALUE = b"a value that is nobody else's business"


def readable_by_others(directory):
    for path in directory.iterdir():
        if path.stat().st_mode & (stat.S_IRWXG | stat.S_IRWXO):
            yield from readable_by_others(path) if path.is_dir() else [path]


@pytest.fixture(autouse=True)
def usual_umask():
    before = os.umask(0o022)
    yield
    os.umask(before)


@pytest.mark.parametrize("log", ["segments", "sqlite", "rocksdb"])
def test_new_logs_snapshots_and_backups_are_private_in_a_directory_that_existed(tmp_path, log):
    if log == "rocksdb":
        pytest.importorskip("rocksdict")
    (data := tmp_path / "data").mkdir(0o755)

    async def scenario():
        options = HostOptions(cluster="c", node=1, founders={1: "127.0.0.1:0"}, data_dir=data, log=log)
        async with await Host.open(options) as host:
            group = await host.open_group("main", Notebook())
            await group.propose(VALUE)
            await save(group, tmp_path / "backup")
            await group.propose(VALUE)
            assert any(VALUE in path.read_bytes() for path in data.rglob("*") if path.is_file())
            assert [path for path in readable_by_others(tmp_path) if VALUE in path.read_bytes()] == []

    asyncio.run(scenario())
    assert stat.S_IMODE(data.stat().st_mode) == 0o755
