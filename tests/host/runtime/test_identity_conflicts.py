"""A node whose data directory a peer reports as emptied or outdated neither votes nor serves. Other nodes continue."""

from __future__ import annotations

import asyncio
import math
import shutil
from pathlib import Path

import pytest
from real_hosts import cluster, run
from stopped_nodes import describe
from virtual_hosts import Hosts, address, play
from waiting import until

from pyraft.host import NotServedError
from pyraft.host.__main__ import main
from pyraft.host.log.kinds import find_kind


async def with_a_write(hosts: Hosts) -> None:
    await hosts.start_all("main")
    await hosts.propose(1, b"kept")
    for id in hosts.founders:
        await hosts.read(id)


async def start_empty(hosts: Hosts, *ids: int) -> None:
    for id in ids:
        if id in hosts.hosts:
            hosts.kill(id)
        del hosts.disks[id]
    for id in ids:
        await hosts.start(id, "main")


async def assert_stopped(hosts: Hosts, id: int, accuser: int, name: str = "main") -> None:
    group = hosts.group(id, name)
    for call in (group.propose(b"x"), group.read(), group.read(max_age=math.inf)):
        with pytest.raises(NotServedError, match=f"neither votes nor serves, because node {accuser} knows") as error:
            await hosts.on(id, call)
        assert not error.value.may_still_happen
    why = group.status().why_waiting
    assert ("pyraft readmit" if "old copy" in why else f"stop node {accuser}, then restart this one") in why
    assert not group.leader


@pytest.mark.slow
@pytest.mark.parametrize(("size", "emptied"), [(3, (1, 2)), (5, (1, 2, 3, 4))])
def test_majority_restarted_with_empty_data_directories_refuses_to_serve(
    size: int, emptied: tuple[int, ...], caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario(hosts: Hosts) -> None:
        await with_a_write(hosts)
        disks = dict(hosts.disks)
        await start_empty(hosts, *emptied)
        await asyncio.sleep(5)
        await hosts.open_group(1, "alone", founders=[1])
        hosts.cut_off(size)  # the only one that has the data falls silent
        await asyncio.sleep(15)
        for id in emptied:
            await assert_stopped(hosts, id, size)
        await assert_stopped(hosts, 1, size, "alone")
        assert caplog.text.count("node 1 neither votes nor serves") == 1
        hosts.network.open(set(hosts.network.cut))
        for id in emptied[: size // 2]:  # some volumes are mounted; the nodes still without one object to these
            hosts.kill(id)
            hosts.disks[id] = disks[id]
            await hosts.start(id, "main")
        assert await hosts.serves(1)
        assert await hosts.read(1) == [b"kept"]
        assert not await hosts.serves(emptied[-1], seconds=3)

    play(scenario, size)


def test_wiped_majority_waits_for_the_node_with_the_old_data_and_begins_anew_only_once_that_is_wiped_too() -> None:
    async def scenario(hosts: Hosts) -> None:
        await with_a_write(hosts)
        hosts.kill(3)
        await start_empty(hosts, 1, 2)
        assert not await hosts.serves(1, seconds=3)
        await hosts.start(3, "main")
        await asyncio.sleep(5)
        for id in (1, 2):
            await assert_stopped(hosts, id, 3)
        await start_empty(hosts, 3)
        assert await hosts.serves(3)
        assert await hosts.read(3) == []

    play(scenario)


def test_wiped_majority_still_waits_if_restarted_without_the_node_that_has_the_old_data() -> None:
    async def scenario(hosts: Hosts) -> None:
        await with_a_write(hosts)
        await start_empty(hosts, 1, 2)
        await asyncio.sleep(3)
        await assert_stopped(hosts, 1, 3)
        for id in (3, 1, 2):
            hosts.kill(id)
        for id in (1, 2):
            await hosts.start(id, "main")
        with pytest.raises(NotServedError, match="has never met its initial member, node 3"):
            await hosts.propose(1)

    play(scenario)


@pytest.mark.slow
def test_cluster_keeps_serving_when_one_node_restarts_on_the_data_directory_of_an_earlier_cluster() -> None:
    async def scenario(hosts: Hosts) -> None:
        await with_a_write(hosts)
        earlier = hosts.disks[3]
        await start_empty(hosts, 1, 2, 3)
        await hosts.propose(3, b"anew")
        hosts.kill(3)
        hosts.disks[3] = earlier
        await hosts.start(3, "main")
        await hosts.lead(1)
        for _ in range(50):
            assert await hosts.read(1) == [b"anew"]
            await asyncio.sleep(0.2)

    play(scenario)


def test_wiped_initial_member_stops_serving_when_refused_by_a_member_that_joined_later() -> None:
    """A cluster starts with nodes 1, 2 and 3, and node 4 later replaces node 3. Nodes 1 and 2 then restart with empty
    disks, and so forget that node 4 is a member. Node 4 sees that node 1 has a different data directory, and refuses
    its connection. Node 1 must stop serving, although that refusal comes from a node that it does not know.
    """

    async def scenario(hosts: Hosts) -> None:
        await with_a_write(hosts)
        await hosts.start(4, "main")
        await hosts.on(1, hosts.group(1).change(add={4: address(4)}, remove=[3]))
        hosts.kill(3)
        await start_empty(hosts, 1, 2)
        await asyncio.sleep(6)
        await assert_stopped(hosts, 1, 4)

    play(scenario)


@pytest.mark.slow
def test_quorum_started_from_old_directory_copies_serves_nothing() -> None:
    async def scenario(hosts: Hosts) -> None:
        await with_a_write(hosts)
        copies = {id: hosts.disks[id].copy() for id in (1, 2)}
        for id in (1, 2, 1, 2):
            hosts.kill(id)
            await hosts.start(id, "main")
            await hosts.propose(id)
            await asyncio.sleep(1)
        for id in (1, 2):
            hosts.kill(id)
        hosts.disks.update(copies)
        for id in (1, 2):
            await hosts.start(id, "main")
        await asyncio.sleep(5)
        for id in (1, 2):
            await assert_stopped(hosts, id, 3)

    play(scenario)


async def restart(hosts: Hosts, id: int) -> None:
    hosts.kill(id)
    await hosts.start(id, "main")
    await asyncio.sleep(1)


@pytest.mark.slow
def test_node_on_a_stale_copy_of_its_data_directory_is_refused_until_the_current_one_is_back() -> None:
    async def scenario(hosts: Hosts) -> None:
        await with_a_write(hosts)
        copy = hosts.disks[3].copy()
        for _ in range(2):
            await restart(hosts, 3)
        await hosts.propose(3, b"later")
        hosts.kill(3)
        real, hosts.disks[3] = hosts.disks[3], copy
        await hosts.start(3, "main")
        await asyncio.sleep(1)
        for _ in range(5):
            await restart(hosts, 3)
            await assert_stopped(hosts, 3, 1)
        hosts.cut_off(3)
        await restart(hosts, 3)
        await assert_stopped(hosts, 3, 1)
        hosts.network.open(set(hosts.network.cut))
        for id in (2, 3):
            hosts.kill(id)
        hosts.disks[3] = real
        await hosts.start(3, "main")
        assert await hosts.serves(3)
        assert await hosts.read(3) == [b"kept", b"later"]

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("command", ["readmit", "recover"])
def test_readmit_or_recover_revives_a_directory_wrongly_refused_as_an_old_copy(
    tmp_path: Path, command: str, capsys: pytest.CaptureFixture[str]
) -> None:
    real, aside = tmp_path / "3", tmp_path / "aside"

    async def scenario() -> None:
        async with cluster(tmp_path, "main") as nodes:
            await nodes.group(3).read()
            await nodes.group(3).transfer(1)  # else the copy would acknowledge the first entry of a new leader
            await nodes.group(3).propose(b"kept")
            await nodes.stop(3)
            assert main(["readmit", str(real), "--yes"]) == 1
            assert "is not refused" in capsys.readouterr().err
            shutil.copytree(real, aside)
            who = describe(real).identity
            for _ in range(3):  # starts of the copy that no other node sees
                find_kind("segments").open(real, cluster=who.cluster, cluster_id=who.cluster_id, node=3).close()
            await nodes.start(3, "main")
            await nodes.group(3).read()
            await nodes.stop(3)
            shutil.rmtree(real)
            aside.rename(real)
            await nodes.start(3, "main")
            await until(lambda: "pyraft readmit" in nodes.group(3).status().why_waiting)
            await nodes.group(1).propose(b"meanwhile")
            await nodes.stop(3)
            assert main(["readmit", str(real)]) == 1
            assert "refused as an old copy by node" in capsys.readouterr().out
            assert main([command, str(real), "--yes"]) == 0
            await nodes.start(3, "main")
            assert await nodes.group(3).propose(b"again") == (b"3" if command == "readmit" else b"2")

    run(scenario())
