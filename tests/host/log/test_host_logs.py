"""Hosts on each kind of log: old entries are dropped from memory, and read from disk for a lagging follower."""

import gc
from importlib.util import find_spec
from pathlib import Path

import pytest
from real_hosts import cluster, run
from waiting import until

from pyraft.host import GroupOptions
from pyraft.host.log import tail
from raftpb import Entry

ALL_KEPT = GroupOptions(request_seconds=10.0)
KINDS = [
    "sqlite",
    "segments",
    pytest.param(
        "rocksdb", marks=pytest.mark.skipif(not find_spec("rocksdict"), reason="the extra rocksdb is not installed")
    ),
]


@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
def test_restarted_follower_catches_up_from_log_entries_without_a_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    monkeypatch.setattr(tail, "MEMORY_BYTES", 4096)

    async def scenario() -> None:
        async with cluster(tmp_path, size=3, log=kind) as nodes:
            for id in (1, 2, 3):
                await nodes.open_group(id, options=ALL_KEPT)
            leader = await nodes.leader()
            away = next(id for id in (1, 2, 3) if id != leader)
            await nodes.stop(away)
            lines = [b"%d" % number * 100 for number in range(100)]
            for line in lines:
                await nodes.group(leader).propose(line)
            await nodes.start(away, log=kind)
            await nodes.open_group(away, options=ALL_KEPT)
            await until(lambda: nodes.notebooks[away, "main"].lines == lines)
            assert nodes.group(away).status().snapshot_index == 0, "all of it came as entries"

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS[-2:])
def test_a_new_group_does_not_keep_its_whole_log_in_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    monkeypatch.setattr(tail, "MEMORY_BYTES", 4096)
    line = b"an entry of this test " * 500

    async def scenario() -> None:
        async with cluster(tmp_path, size=1, log=kind) as nodes:
            await nodes.open_group(1, options=ALL_KEPT)
            for _ in range(20):
                await nodes.group(1).propose(line)
            assert sum(type(one) is Entry and line in one.data for one in gc.get_objects()) < 5

    run(scenario())
