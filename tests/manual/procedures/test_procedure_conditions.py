"""Conditions that docs/operating.md attaches to its procedures, each followed and ignored."""

import asyncio
import shlex
import shutil
from contextlib import nullcontext

import pytest
from code_blocks import code_of
from deployment import simulate
from manual import execute, run, succeed

from pyraft.host import NotServedError
from pyraft.host.backup import save

pytestmark = pytest.mark.slow

PAGE = "docs/operating.md"


async def write_with_a_copy_of_node_3(cluster):
    """Have a write acknowledged that only node 1 and the copy store. Afterwards, only node 2 runs."""
    await cluster.found({"main": [1, 2, 3]})
    three = cluster.nodes[3]
    cluster.kill(3)
    original, three.directory = three.directory, shutil.copytree(three.directory, cluster.root / "copy")
    for _ in range(2):
        cluster.kill(3)
        await cluster.start(3)
        await asyncio.sleep(5)
    cluster.kill(2)
    await cluster.write("main")
    cluster.kill(1, 3)
    three.directory = original
    await cluster.start(2, 3)
    await asyncio.sleep(5)
    assert "old copy" in cluster.group(3, "main").status().why_waiting
    cluster.kill(3)
    return cluster.acks["main"][-1].note


def test_write_of_a_copy_survives_if_the_absent_member_returns_and_the_node_is_replaced(tmp_path):
    async def scenario(cluster):
        await write_with_a_copy_of_node_3(cluster)
        await cluster.start(1)
        await cluster.write("main")
        new = cluster.add_node(["main"])
        await cluster.start(new)
        await cluster.call(1, cluster.group(1, "main").change(add={new: cluster.address(new)}, remove=[3]))
        await cluster.check("main", list(cluster.acks["main"]))

    simulate(scenario, tmp_path)


def test_readmit_while_a_member_is_down_loses_a_write_that_the_member_has(tmp_path):
    async def scenario(cluster):
        note = await write_with_a_copy_of_node_3(cluster)
        succeed(["pyraft", "readmit", str(cluster.nodes[3].directory), "--yes"])
        await cluster.start(3)
        await cluster.write("main")
        await cluster.start(1)
        assert note not in await cluster.history(2, "main")

    simulate(scenario, tmp_path)


@pytest.mark.parametrize("opened", [["first"], ["first", "second"]])
def test_check_before_a_restart_fails_until_each_node_has_opened_its_groups(tmp_path, opened):
    async def scenario(cluster):
        await cluster.found({"first": [1, 2, 3], "second": [1, 2, 3]})
        cluster.kill(3)
        cluster.nodes[3].groups = opened
        await cluster.start(3)
        await asyncio.sleep(5)
        check = execute(code_of(PAGE, "Check the groups"), host=cluster.nodes[1].host)
        with nullcontext() if "second" in opened else pytest.raises(NotServedError, match="node 3 does not answer"):
            await cluster.call(1, check)

    simulate(scenario, tmp_path)


@pytest.mark.parametrize("is_intact", [True, False])
def test_printed_restore_deletes_the_replicas_data_only_if_the_backup_is_intact(tmp_path, monkeypatch, is_intact):
    backup = tmp_path / "shop.backup"

    async def scenario(cluster):
        await cluster.found({"main": [1, 2, 3]})
        await cluster.call(1, save(cluster.group(1, "main"), backup))

    simulate(scenario, tmp_path)
    if not is_intact:
        backup.write_bytes(backup.read_bytes()[:600])
    monkeypatch.chdir(tmp_path)
    (line,) = (line for line in code_of(PAGE, "Restore the local replicas").splitlines() if "rm -r" in line)
    for words in map(shlex.split, line.removeprefix("$ ").split("&&")):
        if words[:2] == ["rm", "-r"]:
            for directory in words[2:]:
                shutil.rmtree(directory)
        elif run(words).code:
            break
    assert len(list(tmp_path.glob("data-*"))) == (0 if is_intact else 3)


@pytest.mark.parametrize("is_followed", [True, False])
def test_restore_of_a_deployment_from_a_damaged_backup_keeps_the_data_only_if_it_is_verified(tmp_path, is_followed):
    backup = tmp_path / "shop.backup"

    async def scenario(cluster):
        await cluster.found({"main": [1, 2, 3]})
        await cluster.call(1, save(cluster.group(1, "main"), backup))
        backup.write_bytes(backup.read_bytes()[:600])
        cluster.kill(1, 2, 3)
        if is_followed and run(["pyraft", "verify", str(backup)]).code:
            await cluster.start(1, 2, 3)
            await cluster.check("main", list(cluster.acks["main"]))
            return
        for node in cluster.nodes.values():
            shutil.rmtree(node.directory)
        names = ["--name", "shop", "--node", cluster.address(1), ",".join(map(cluster.address, cluster.nodes))]
        assert run(["pyraft", "restore", str(backup), str(cluster.nodes[1].directory), *names]).code == 1

    simulate(scenario, tmp_path)
    assert len(list(tmp_path.glob("data-*"))) == (3 if is_followed else 0)


@pytest.mark.parametrize("is_followed", [True, False])
def test_refused_recovery_keeps_the_data_only_if_the_other_volumes_wait_for_its_success(tmp_path, is_followed):
    def recover(node):
        return run(["pyraft", "recover", str(node.directory), "--yes"])

    async def scenario(cluster):
        await cluster.found({"main": [1, 2, 3, 4, 5]})
        one, two = cluster.nodes[1], cluster.nodes[2]
        await cluster.call(1, cluster.group(1, "main").propose(b"x" * 200_000))
        await cluster.write("main", 30)
        await asyncio.sleep(5)
        cluster.kill(*cluster.nodes)
        for file in (one.directory / "snapshots").rglob("*"):
            if file.is_file():
                file.write_bytes(file.read_bytes().replace(b"x" * 1000, b"y" * 1000))
        assert f"pyraft recover {one.directory}" in succeed(["pyraft", "show", str(one.directory), str(two.directory)])
        assert recover(one).code == 1
        if not is_followed:
            shutil.rmtree(two.directory)
        if recover(two).code:
            return False
        await cluster.start(2)
        await cluster.check("main", list(cluster.acks["main"]))
        return True

    assert simulate(scenario, tmp_path) == is_followed


@pytest.mark.parametrize("is_followed", [True, False])
def test_each_restore_of_one_file_is_noticed_only_if_the_ids_are_kept_in_the_replicated_state(tmp_path, is_followed):
    backup = tmp_path / "shop.backup"

    async def scenario(cluster):
        await cluster.found({"main": [1]})
        node, outside = cluster.nodes[1], []

        async def notices_a_change():
            ids = f"ids {node.host.cluster_id} {node.host.founding_of('main')}".encode()
            known = await cluster.history(1, "main") if is_followed else list(outside)
            await cluster.call(1, cluster.group(1, "main").propose(ids))
            outside.append(ids)
            return known[-1:] != [ids]

        assert [await notices_a_change(), await notices_a_change()] == [True, False]
        await cluster.call(1, save(cluster.group(1, "main"), backup))
        noticed = []
        for _ in range(2):
            cluster.kill(1)
            shutil.rmtree(node.directory)
            names = ["--name", "shop", "--node", "1", f"1={cluster.address(1)}"]
            succeed(["pyraft", "restore", str(backup), str(node.directory), *names])
            await cluster.start(1)
            noticed.append(await notices_a_change())
        return noticed

    assert simulate(scenario, tmp_path) == [True, is_followed]
