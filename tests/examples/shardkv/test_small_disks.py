"""Real nodes on small volumes are filled until they refuse writes, are emptied, and take writes again."""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from itertools import count
from pathlib import Path

import pytest

from examples.shardkv.client import NoSpaceError, ShardClient
from examples.shardkv.processes import found_groups
from examples.shardkv.routes import Routes
from pyraft.processes import free_ports

ROOT = Path(__file__).parents[3]
VOLUME_MIB = 192
FLAGS = ["--min-free-bytes", "96MiB", "--snapshot-bytes", "8MiB", "--catch-up-bytes", "4MiB"]
VALUE = os.urandom(128 << 10)
AT_ONCE = 8


@pytest.fixture
def volumes(tmp_path: Path) -> Iterator[list[Path]]:
    paths = [tmp_path / f"volume-{id}" for id in (1, 2, 3)]
    with ExitStack() as mounted:
        for path in paths:
            path.mkdir()
            command = ["mount", "-t", "tmpfs", "-o", f"size={VOLUME_MIB}m", "tmpfs", str(path)]
            if not shutil.which("mount") or subprocess.run(command, capture_output=True, check=False).returncode:
                pytest.skip("needs the right to mount a tmpfs")
            mounted.callback(subprocess.run, ["umount", str(path)], check=True)
        yield paths


async def fill(client: ShardClient) -> list[bytes]:
    """Write until that is refused; return the keys."""
    keys, numbers = list[bytes](), count()

    async def write() -> None:
        with suppress(NoSpaceError):
            while True:
                await client.put(key := b"{one slot} %d" % next(numbers), VALUE)
                keys.append(key)

    await asyncio.gather(*(write() for _ in range(AT_ONCE)))
    return keys


async def fill_and_empty(servers: list[str], volumes: list[Path]) -> None:
    def used_mib() -> int:
        return max(shutil.disk_usage(path).used for path in volumes) >> 20

    async with asyncio.timeout(120), Routes(servers, 30.0) as routes:
        await found_groups(routes, 3, 1)
        client = ShardClient(routes)
        keys = await fill(client)
        size = len(keys) * len(VALUE) >> 20
        print(f"{size} MiB of pairs take {used_mib()} MiB")
        assert size > 16
        for first in range(0, len(keys), AT_ONCE):
            assert all(await asyncio.gather(*map(client.delete, keys[first : first + AT_ONCE])))
        while used_mib() > VOLUME_MIB // 3 or not await is_taken(client):  # the space comes back without a request
            await asyncio.sleep(0.1)
        for key in keys[: 8 * AT_ONCE]:
            await client.put(key, VALUE)


async def is_taken(client: ShardClient) -> bool:
    with suppress(NoSpaceError):
        await client.put(b"again", VALUE)
        return True
    return False


@pytest.mark.long
@pytest.mark.parametrize("state", ["sqlite", "rocksdb"])
@pytest.mark.extended
def test_nodes_with_full_disks_accept_writes_again_after_keys_are_deleted(volumes: list[Path], state: str) -> None:
    if state == "rocksdb":
        pytest.importorskip("rocksdict")
    addresses = [f"127.0.0.1:{port}" for port in free_ports(6)]
    servers, cluster = addresses[:3], ",".join(f"{id}={peer}" for id, peer in enumerate(addresses[3:], 1))
    common = ["--cluster", cluster, "--servers", ",".join(servers), "--state", state, *FLAGS]
    with ExitStack() as running:
        nodes = []
        for id, path in enumerate(volumes, 1):
            own = ["--id", str(id), "--listen", servers[id - 1], "--data-dir", str(path / "data")]
            node = subprocess.Popen([sys.executable, "-m", "examples.shardkv", "serve", *own, *common], cwd=ROOT)
            nodes.append(running.enter_context(node))
            running.callback(node.kill)
        asyncio.run(fill_and_empty(servers, volumes))
        assert [node.poll() for node in nodes] == [None] * 3
        for node in nodes:
            node.terminate()
        assert [node.wait(60) for node in nodes] == [0] * 3
