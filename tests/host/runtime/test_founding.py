"""Emptied founders found no second cluster beside one that has an id of its own."""

from __future__ import annotations

import asyncio
import shutil
from pathlib import Path

import pytest
from real_hosts import cluster, run, until
from virtual_hosts import Hosts, play

from pyraft.host import MemoryLog, NotServedError
from pyraft.host.backup import restore, save
from pyraft.host.recovery import recover
from rafttest.host_sim.system.disk import VirtualDisk


@pytest.mark.slow
@pytest.mark.parametrize("how", ["restored", "recovered"])
def test_emptied_founders_stop(tmp_path: Path, how: str) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path, "main") as nodes:
            await nodes.group(1).propose(b"kept")
            await save(nodes.group(1), tmp_path / "backup")
            for id in (1, 2, 3):
                await nodes.stop(id)
            if how == "recovered":
                recover(tmp_path / "1")
            else:
                shutil.rmtree(tmp_path / "1")
                restore(tmp_path / "backup", tmp_path / "1", cluster="test", node=1, founders=nodes.founders)
            await nodes.start(1, "main")
            for id in (2, 3):
                shutil.rmtree(tmp_path / str(id))
                await nodes.start(id, "main")
            for id in (2, 3):
                group = nodes.group(id)
                await until(lambda group=group: "because node 1 knows it" in group.status().why_waiting)
                with pytest.raises(NotServedError, match="neither votes nor serves"):
                    await group.propose(b"x")
            assert "neither votes" not in nodes.group(1).status().why_waiting

    run(scenario())


def give_cluster_id(hosts: Hosts, id: int, cluster_id: str) -> None:
    """Give a node a new disk that does not say what its cluster replaces, as a restore by 1069777 leaves it."""
    hosts.disks[id] = VirtualDisk(
        id,
        hosts._random,
        hosts.loop.spend,
        lambda: MemoryLog(cluster="c", cluster_id=cluster_id, node=id, random=lambda _: 100 + id),
    )


def test_they_stop_beside_a_cluster_that_an_earlier_release_has_restored() -> None:
    async def scenario(hosts: Hosts) -> None:
        for id in hosts.founders:
            give_cluster_id(hosts, id, "restored")
        await hosts.start_all("main")
        await hosts.propose(1, b"kept")
        await asyncio.sleep(1)
        disks = dict(hosts.disks)
        for id in (2, 3):
            hosts.kill(id)
            del hosts.disks[id]
        for id in (2, 3):
            await hosts.start(id, "main")
        assert not await hosts.serves(2, seconds=5)
        assert "because node 1 knows it" in hosts.group(2).status().why_waiting
        hosts.kill(2)
        hosts.disks[2] = disks[2]
        await hosts.start(2, "main")
        assert await hosts.serves(2)
        assert await hosts.read(2) == [b"kept"]

    play(scenario)


def test_a_founder_that_began_with_a_wrong_list_stops_nobody() -> None:
    async def scenario(hosts: Hosts) -> None:
        give_cluster_id(hosts, 3, "of another list")
        await hosts.start_all("main")
        await asyncio.sleep(10)
        assert await hosts.propose(1) == b"1"

    play(scenario)


def test_a_node_of_the_old_cluster_does_not_stop_the_restored_one() -> None:
    async def scenario(hosts: Hosts) -> None:
        await hosts.start_all("main")
        await hosts.propose(3)
        for id in (1, 2):
            hosts.kill(id)
            give_cluster_id(hosts, id, "restored")
            await hosts.start(id, "main")
        await asyncio.sleep(10)
        assert await hosts.propose(1) == b"1"

    play(scenario)
