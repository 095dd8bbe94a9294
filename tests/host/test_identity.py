"""Nodes started with wrong initial members or a wrong data directory are refused, and both sides log the reason."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from real_hosts import TICK, Cluster, cluster, free_addresses, run
from stopped_nodes import describe
from waiting import until

from pyraft.host import DataDirectoryError, NotServedError, cluster_id, normalize_address


@pytest.mark.parametrize(
    ("said", "meant"),
    [
        ("127.0.0.1:9021", "127.0.0.1:9021"),
        ("http://127.0.0.1:9021/", "127.0.0.1:9021"),
        ("HTTP://LOCALHOST:9021", "127.0.0.1:9021"),
        (" localhost:09021 ", "127.0.0.1:9021"),
        ("Node-1.Example.COM.:9021", "node-1.example.com:9021"),
        ("[::1]:9021", "[::1]:9021"),
        ("http://[0:0:0:0:0:0:0:1]:9021", "[::1]:9021"),
    ],
)
def test_equivalent_addresses_normalize_to_one_spelling(said: str, meant: str) -> None:
    assert normalize_address(said) == meant


@pytest.mark.parametrize(
    ("said", "reason"),
    [
        ("0.0.0.0:9021", "that other nodes can reach"),
        ("[::]:9021", "that other nodes can reach"),
        ("127.0.0.1", "expected an address host:port"),
        (":9021", "expected an address host:port"),
        ("127.0.0.1:90210", "expected an address host:port"),
        ("http://127.0.0.1:9021/raft", "expected an address host:port"),
        ("me@127.0.0.1:9021", "expected an address host:port"),
        ("knüller:9021", "expected an address host:port"),
        ("h" * 400 + ":1", "expected an address host:port"),
    ],
)
def test_normalize_address_refuses_wildcard_and_malformed_addresses(said: str, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        normalize_address(said)


def test_cluster_id_is_equal_only_for_the_same_name_and_equivalent_founders() -> None:
    founders = {1: "127.0.0.1:1", 2: "127.0.0.1:2", 3: "127.0.0.1:3"}
    same = {3: "http://LOCALHOST:3/", 1: "localhost:1", 2: "127.0.0.1:2"}
    others: list[tuple[str, dict[int, str]]] = [
        ("b", founders),
        ("a", {1: "127.0.0.1:1", 2: "127.0.0.1:2"}),
        ("a", {**founders, 4: "127.0.0.1:4"}),
        ("a", {1: "127.0.0.1:2", 2: "127.0.0.1:1", 3: "127.0.0.1:3"}),
    ]
    assert cluster_id("a", founders) == cluster_id("a", same)
    assert len({cluster_id("a", founders), *(cluster_id(name, list) for name, list in others)}) == 5


Prepare = Callable[[Cluster, list[str]], dict[str, Any]]


def _shorter(nodes: Cluster, _: list[str]) -> dict[str, Any]:
    return {"founders": {id: nodes.addresses[id] for id in (1, 3)}}


def _longer(nodes: Cluster, spare: list[str]) -> dict[str, Any]:
    return {"founders": {**nodes.founders, 9: spare[0]}}


def _other_order(nodes: Cluster, _: list[str]) -> dict[str, Any]:
    return {"founders": {1: nodes.addresses[2], 2: nodes.addresses[1], 3: nodes.addresses[3]}}


def _by_itself(nodes: Cluster, _: list[str]) -> dict[str, Any]:
    return {"founders": {3: nodes.addresses[3]}}


def _other_name(nodes: Cluster, _: list[str]) -> dict[str, Any]:
    return {"cluster": "another"}


@pytest.mark.long
@pytest.mark.parametrize(
    ("prepare", "reason"),
    [
        pytest.param(_shorter, "compare the lists of initial members", id="a shorter list"),
        pytest.param(_longer, "compare the lists of initial members", id="a longer list"),
        pytest.param(_other_order, "compare the lists of initial members", id="another order"),
        pytest.param(_by_itself, "compare the lists of initial members", id="a cluster of its own"),
        pytest.param(_other_name, "correct the name of the cluster", id="another name"),
    ],
)
def test_founder_with_another_member_list_or_cluster_name_is_refused(
    prepare: Prepare, reason: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:

    async def scenario() -> None:
        nodes = Cluster(tmp_path)
        try:
            for id in (1, 2, 3):
                await nodes.start(id, "main")
            assert await nodes.group(1).propose(b"x") == b"1"
            await nodes.stop(3)
            shutil.rmtree(tmp_path / "3")
            await nodes.start(3, "main", **prepare(nodes, free_addresses(1)))
            await until(lambda: sum(reason in record.message for record in caplog.records) >= 2)  # on both sides
            await asyncio.sleep(30 * TICK)
            assert nodes.notebooks[3, "main"].lines == []
            assert nodes.hosts[1].reachable() == {1, 2}
            assert await nodes.group(2).propose(b"y") == b"2"
            assert sum(reason in record.message for record in caplog.records) < 12  # said, and not repeated
        finally:
            await nodes.close()

    run(scenario())


@pytest.mark.slow
def test_founders_with_differently_spelled_addresses_form_one_cluster(tmp_path: Path) -> None:
    async def scenario() -> None:
        nodes = Cluster(tmp_path)
        try:
            other = {id: f"HTTP://localhost:{address.rpartition(':')[2]}/" for id, address in nodes.founders.items()}
            await nodes.start(1, "main")
            await nodes.start(2, "main", founders=dict(reversed(other.items())))
            await nodes.start(3, "main", founders=other)
            assert await nodes.group(3).propose(b"x") == b"1"
            await until(lambda: all(len(one.lines) == 1 for one in nodes.notebooks.values()))
            assert nodes.group(1).members == nodes.group(2).members == nodes.group(3).members
        finally:
            await nodes.close()

    run(scenario())


@pytest.mark.long
def test_joiner_started_as_a_founder_is_refused_until_it_is_wiped_and_joins(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path, "main", spare=1) as nodes:
            wrong = {**nodes.founders, 4: nodes.addresses[4]}
            await nodes.start(4, "main", founders=wrong, join=[])
            await nodes.group(1).change(add={4: nodes.addresses[4]}, wait=False)
            await until(lambda: sum("start it as a joiner" in record.message for record in caplog.records) >= 2)
            await until(lambda: nodes.hosts[4].cluster_conflict)
            with pytest.raises(NotServedError, match="belongs to another cluster"):
                await nodes.group(4).propose(b"x")
            await nodes.stop(4)
            shutil.rmtree(tmp_path / "4")
            await nodes.start(4, "main")  # as the text says
            await until(lambda: 4 in nodes.group(1).members.voters)
            assert await nodes.group(4).propose(b"x") == b"1"

    run(scenario())


@pytest.mark.slow
def test_joining_node_logs_that_it_must_be_added_and_serves_once_a_member_adds_it(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path, "main", spare=1) as nodes:
            await nodes.start(4, "main")
            await until(lambda: any("add it at a member" in record.message for record in caplog.records))
            await nodes.group(2).change(add={4: nodes.addresses[4]})
            assert await nodes.group(4).propose(b"x") == b"1"

    run(scenario())


@pytest.mark.slow
def test_node_with_an_emptied_directory_is_refused_and_told_to_use_a_new_id(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path, "main") as nodes:
            assert await nodes.group(3).propose(b"x") == b"1"
            await nodes.stop(3)
            shutil.rmtree(tmp_path / "3")
            await nodes.start(3, "main")
            await until(lambda: sum("new id" in record.message for record in caplog.records) >= 2)
            assert nodes.notebooks[3, "main"].lines == []
            assert await nodes.group(1).propose(b"y") == b"2"

    run(scenario())


@pytest.mark.slow
def test_emptied_founders_restarted_with_join_bootstrap_no_new_cluster(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path, "main") as nodes:

            async def restart(*ids: int, is_emptied: bool = False) -> None:
                for id in ids:
                    await nodes.stop(id)
                    if is_emptied:
                        shutil.rmtree(tmp_path / str(id))
                    join = list(nodes.addresses.values())
                    await nodes.start(id, "main", founders={}, join=join, listen=nodes.addresses[id])

            await nodes.group(3).propose(b"x")
            for id in (1, 2):
                await nodes.group(id).read()
            await restart(1, 2, 3)
            assert await nodes.group(1).propose(b"y") == b"2"
            await nodes.stop(3)
            await restart(1, 2, is_emptied=True)
            await asyncio.sleep(30 * TICK)
            assert not any(group.leader or group.members.ids for group in nodes.groups().values())

    run(scenario())


@pytest.mark.slow
def test_old_copy_of_a_data_directory_is_reported_while_the_cluster_keeps_serving(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path, "main") as nodes:
            await nodes.group(3).propose(b"x")
            await nodes.stop(3)
            shutil.copytree(tmp_path / "3", tmp_path / "copy")
            for _ in range(2):
                await nodes.start(3, "main")
                await nodes.group(3).propose(b"y")
                await nodes.stop(3)
            shutil.rmtree(tmp_path / "3")
            shutil.copytree(tmp_path / "copy", tmp_path / "3")
            caplog.clear()
            await nodes.start(3, "main")
            await until(lambda: sum("copy" in record.message for record in caplog.records) >= 2)
            assert await nodes.group(1).propose(b"z") == b"4"

    run(scenario())


@pytest.mark.slow
def test_emptied_majority_refuses_to_serve_beside_a_node_with_the_original_data(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """A cluster of three nodes stops, two nodes lose their data directories, and all three restart. The two empty nodes
    are a majority, and could form a new cluster with the old name, ids and addresses. The third node remembers the ids
    of their former directories, and tells them of the mismatch. Both must then refuse to serve.
    """

    async def scenario() -> None:
        async with cluster(tmp_path, "main") as nodes:
            for number in range(3):
                await nodes.group(3).propose(b"first %d" % number)
            for id in nodes.founders:
                await nodes.stop(id)
            for id in (1, 2):
                shutil.rmtree(tmp_path / str(id))
            for id in nodes.founders:
                await nodes.start(id, "main")
            await until(lambda: sum("neither votes nor serves" in record.message for record in caplog.records) >= 2)
            with pytest.raises(NotServedError, match="node 3 knows it with another data directory"):
                await nodes.group(1).propose(b"second")
            assert nodes.notebooks[3, "main"].lines == [b"first %d" % number for number in range(3)]

    run(scenario())


@pytest.mark.slow
def test_data_directory_keeps_its_cluster_id_when_restarted_with_other_initial_members(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path, "main") as nodes:
            await nodes.group(3).propose(b"x")
            await nodes.stop(3)
            before = describe(tmp_path / "3").identity
            await nodes.start(3, "main", founders={3: nodes.addresses[3]})
            assert any("the node stays in that one" in record.message for record in caplog.records)
            assert await nodes.group(3).propose(b"y") == b"2"
            await nodes.stop(3)
            assert describe(tmp_path / "3").identity.cluster_id == before.cluster_id
            with pytest.raises(DataDirectoryError, match="belongs to node 3"):
                await nodes.start(3, cluster="another")

    run(scenario())
