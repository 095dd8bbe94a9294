"""The sharded store on real hosts in one process: slots move while clients write."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Coroutine
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from waiting import until

from examples.shardkv.chaos import wait_for_node
from examples.shardkv.client import KeyValueError, NoSpaceError, ShardClient
from examples.shardkv.levels import COMMON_LEVEL
from examples.shardkv.meta.cluster_map import ShardGroup
from examples.shardkv.node import Node
from examples.shardkv.routes import Routes
from examples.shardkv.shard.slot import SlotStatus
from examples.shardkv.slots import slot_of
from examples.shardkv.states import StateOptions
from pyraft.host import GroupOptions, HostOptions, Members, NotServedError
from pyraft.processes import free_ports

SLOTS = 48
"""Few enough to be given away quickly; keys lie in them."""
KEYS = [key for key in (b"count %d" % number for number in range(400)) if slot_of(key) < SLOTS][:8]
QUICK = GroupOptions(request_seconds=10.0, snapshot_entries=200)


async def rest(routes: Routes) -> None:
    """Wait until no slot is on its way."""
    while (await routes.refresh()).moves:
        await asyncio.sleep(0.02)


@asynccontextmanager
async def store(directory: Path, size: int) -> AsyncIterator[tuple[dict[int, Node], Routes]]:
    """Hosts that know each other, without shard groups."""
    ports = free_ports(2 * size)
    founders = {id: f"127.0.0.1:{ports[id - 1]}" for id in range(1, size + 1)}
    servers = [f"127.0.0.1:{port}" for port in ports[size:]]
    async with AsyncExitStack() as stack:
        nodes = {}
        for id, address in enumerate(servers, 1):
            options = HostOptions(
                cluster="shards",
                node=id,
                founders=founders,
                data_dir=directory / str(id),
                tick_seconds=0.05,
                client_address=address,
            )
            nodes[id] = await stack.enter_async_context(await Node.open(options, servers, QUICK, slots=SLOTS))
        routes = await stack.enter_async_context(Routes(servers, 30.0))
        while len((found := await routes.refresh()).nodes) < len(servers) or found.meta is None:
            await asyncio.sleep(0.02)
        yield nodes, routes


@asynccontextmanager
async def newcomer(directory: Path, nodes: dict[int, Node], routes: Routes) -> AsyncIterator[Node]:
    """Node 4, which is no founder of the cluster and in no group."""
    peer, port = (f"127.0.0.1:{port}" for port in free_ports(2))
    options = HostOptions(
        cluster="shards",
        node=4,
        join=tuple(node.host.address for node in nodes.values()),
        listen=peer,
        data_dir=directory / "4",
        tick_seconds=0.05,
        client_address=port,
    )
    servers = [node.server.address for node in nodes.values()]
    async with await Node.open(options, servers, QUICK, slots=SLOTS) as node:
        while 4 not in (await routes.refresh()).nodes:
            await asyncio.sleep(0.02)
        yield node


def run(scenario: Coroutine[Any, Any, None]) -> None:
    async def bounded() -> None:
        async with asyncio.timeout(120):
            await scenario

    asyncio.run(bounded())


@pytest.mark.long
def test_each_addition_is_applied_once_while_slots_move_between_groups(tmp_path: Path) -> None:
    async def write(routes: Routes, sums: dict[bytes, int], stop: asyncio.Event) -> None:
        client = ShardClient(routes)
        while not stop.is_set():
            for key, total in zip(sums, await asyncio.gather(*(client.add(key, 1) for key in sums)), strict=True):
                assert total == sums[key] + 1, "each addition counts once"
                sums[key] = total

    async def scenario() -> None:
        async with store(tmp_path, 1) as (nodes, routes):
            await routes.change("join 1 1")
            sums, stop = dict.fromkeys(KEYS, 0), asyncio.Event()
            writer = asyncio.create_task(write(routes, sums, stop))
            await rest(routes)
            for _ in range(3):
                for key in KEYS:
                    slot = slot_of(key)
                    await routes.change(f"move {slot} {3 - routes.map.owners[slot]}")
                await rest(routes)
            await routes.change("leave 1")
            await rest(routes)
            while sorted(nodes[1].agent.shards) != [2]:
                await asyncio.sleep(0.02)
            stop.set()
            await writer
            client = ShardClient(routes)
            assert {key: int(value) async for key, value in client.pairs()} == sums
            shard = nodes[1].agent.shards[2]
            assert all(shard.status(slot) is SlotStatus.RUNNING for slot in range(SLOTS))

    run(scenario())


@pytest.mark.long
def test_client_with_a_stale_map_does_not_wait_for_a_removed_group(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with store(tmp_path, 1) as (nodes, routes), Routes([nodes[1].server.address], 100.0) as old_routes:
            await routes.change("join 1 1")
            await rest(routes)
            await old_routes.refresh()
            key = next(key for key in KEYS if routes.map.owners[slot_of(key)] == 1)
            await ShardClient(routes).put(key, b"x")
            await routes.change("leave 1")
            while 1 in nodes[1].agent.shards:
                await asyncio.sleep(0.02)
            async with asyncio.timeout(50):
                assert await ShardClient(old_routes).get(key) == b"x"

    run(scenario())


@pytest.mark.long
def test_slot_moves_finish_after_the_meta_group_leader_stops(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with store(tmp_path, 3) as (nodes, routes):
            await routes.change("join 1,2,3 2,3,1")
            client = ShardClient(routes, 60.0)
            sums = {key: await client.add(key, 1) for key in KEYS}
            await rest(routes)
            await routes.change("join 3,1,2")
            leader = nodes[1].host.groups["meta"].leader
            assert len((await routes.refresh()).moves) > 5
            await nodes[leader].server.close()
            await nodes[leader].host.close()
            for key in KEYS:
                sums[key] = await client.add(key, 1)
            await rest(routes)
            assert sorted(routes.map.owners.count(group) for group in (1, 2, 3)) == [16, 16, 16]
            assert sums == dict.fromkeys(KEYS, 2)
            assert {key: int(value) async for key, value in client.pairs()} == sums

    run(scenario())


@pytest.mark.long
def test_restarted_node_serves_its_shards_while_the_meta_group_has_no_quorum(tmp_path: Path) -> None:
    """A node restarts while the Raft group that stores shard assignments has no quorum.

    The node must open its shards from its own on-disk copy of the assignments, because those shards may need it for
    their quorums.
    """

    async def scenario() -> None:
        async with store(tmp_path, 3) as (nodes, routes):
            (port, peer_port) = free_ports(2)
            options = HostOptions(
                cluster="shards",
                node=4,
                join=[node.host.address for node in nodes.values()],
                listen=f"127.0.0.1:{peer_port}",
                data_dir=tmp_path / "4",
                tick_seconds=0.05,
                client_address=f"127.0.0.1:{port}",
            )
            servers = [node.server.address for node in nodes.values()]
            async with await Node.open(options, servers, QUICK, slots=SLOTS):
                while 4 not in (await routes.refresh()).nodes:
                    await asyncio.sleep(0.02)
                await routes.change("join 4")
                await ShardClient(routes).put(KEYS[0], b"x")
                await rest(routes)
            for node in (nodes[1], nodes[2]):
                await node.server.close()
                await node.host.close()
            async with await Node.open(options, servers, QUICK, slots=SLOTS) as again:
                while 1 not in again.agent.shards:
                    await asyncio.sleep(0.02)
                assert await ShardClient(routes).get(KEYS[0]) == b"x"

    run(scenario())


@pytest.mark.long
def test_group_keeps_its_data_while_all_its_members_are_replaced_under_load(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with store(tmp_path, 3) as (nodes, routes):
            await routes.change("join 1,2 1")
            client = ShardClient(routes, 60.0)
            sums = {key: await client.add(key, 1) for key in KEYS}
            async with newcomer(tmp_path, nodes, routes) as fourth:
                # Move group 1 from nodes 1 and 2 to nodes 3 and 4. Node 4 is not an initial member of the cluster.
                await routes.change("members 1 3,4")

                def has_moved() -> bool:
                    if [number for number, node in nodes.items() if 1 in node.agent.shards] != [3]:
                        return False
                    members = fourth.host.groups["shard-1"].members if 1 in fourth.agent.shards else Members()
                    return sorted(members.ids) == sorted(members.voters) == [3, 4]

                while (await routes.refresh()).groups[1].change or not has_moved():
                    for key in KEYS:
                        sums[key] = await client.add(key, 1)
                assert {key: int(value) async for key, value in client.pairs()} == sums

    run(scenario())


@pytest.mark.long
def test_new_store_replaces_an_initial_member_that_is_lost_after_the_first_start(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with store(tmp_path, 3) as (nodes, routes), newcomer(tmp_path, nodes, routes):
            await nodes.pop(3).close()
            await routes.change("join 1,2")
            await routes.change("replace 3 4")
            await until(lambda: nodes[1].host.groups["meta"].members.voters == {1, 2, 4})
            await until(lambda: nodes[1].agent.shards[1].version == nodes[1].meta.version == COMMON_LEVEL)

    run(scenario())


@pytest.mark.long
def test_new_group_can_include_a_node_that_belongs_to_no_other_group(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with store(tmp_path, 3) as (nodes, routes), newcomer(tmp_path, nodes, routes) as fourth:
            await routes.change("join 2,3,4")
            await rest(routes)
            client = ShardClient(routes, 60.0)
            assert [await client.add(key, 1) for key in KEYS] == [1] * len(KEYS)
            while 1 not in fourth.agent.shards or fourth.host.groups["shard-1"].members.ids != {2, 3, 4}:
                await asyncio.sleep(0.02)

    run(scenario())


@pytest.mark.slow
def test_client_reads_back_puts_and_gets_length_from_append_sum_from_add_and_existence_from_delete(
    tmp_path: Path,
) -> None:
    async def scenario() -> None:
        async with store(tmp_path, 1) as (_, routes):
            await routes.change("join 1 1")
            client = ShardClient(routes)
            colour, text, number = KEYS[:3]
            await client.put(colour, b"green")
            assert await client.get(colour) == b"green"
            assert await client.append(colour, b"ish") == 8
            assert [await client.delete(colour), await client.delete(colour)] == [True, False]
            assert await client.get(colour) is None
            await client.put(text, b"x")
            with pytest.raises(KeyValueError, match=r"ADD b'count .*': NOT_A_NUMBER"):
                await client.add(text, 1)
            sums = await asyncio.gather(*(client.add(number, 1) for _ in range(300)))
            assert sorted(sums) == list(range(1, 301))

    run(scenario())


@pytest.mark.slow
def test_the_refusal_of_a_long_key_or_value_names_the_limits(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with store(tmp_path, 1) as (_, routes):
            await routes.change("join 1")
            client = ShardClient(routes)
            long_key = next(key for size in range(65537, 70000) if slot_of(key := b"k" * size) < SLOTS)
            for key, value in ((long_key, b""), (KEYS[0], bytes(1048577))):
                with pytest.raises(KeyValueError, match="65536 bytes for a key and 1048576 bytes for a value"):
                    await client.put(key, value)

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("command", ["node 9 nonsense 127.0.0.1:2", "node 9 127.0.0.1:1 nonsense 2", "carried 9"])
def test_malformed_or_leader_only_meta_command_is_refused_and_the_node_keeps_running(
    tmp_path: Path, command: str
) -> None:
    async def scenario() -> None:
        async with store(tmp_path, 1) as (nodes, routes):
            with pytest.raises(ValueError, match=r"nonsense|only the leader"):
                await routes.change(command)
            await routes.change("join 1")
            await rest(routes)
            assert not nodes[1].host.failure.done()

    run(scenario())


def test_wildcard_client_address_is_refused() -> None:
    """A node must refuse to advertise 0.0.0.0 as its address, because each client would then look for that node on the
    client's own machine.
    """

    async def scenario() -> None:
        options = HostOptions(
            cluster="c", node=1, data_dir=None, founders={1: "127.0.0.1:1"}, client_address="0.0.0.0:8301"
        )
        with pytest.raises(ValueError, match="an address that other nodes can reach"):
            await Node.open(options, ["127.0.0.1:1"])

    run(scenario())


@pytest.mark.slow
def test_wait_for_node_returns_only_once_the_node_serves_its_groups(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with store(tmp_path, 1) as (nodes, routes):
            later = replace(routes.map, groups={1: ShardGroup((1,))})
            knowing: Any = SimpleNamespace(map=later, tls=None)
            waiting = asyncio.create_task(wait_for_node(knowing, nodes[1].server.address))
            assert not (await asyncio.wait([waiting], timeout=0.2))[0]
            await routes.change("join 1")
            await waiting

    run(scenario())


@pytest.mark.slow
def test_read_from_a_store_without_groups_suggests_ctl_join(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with store(tmp_path, 1) as (_, routes):
            problem = ""
            while "ctl join" not in problem:  # a busy machine may time out before the answer
                with pytest.raises(NotServedError) as caught:
                    await ShardClient(routes, 0.3).get(KEYS[0])
                problem = str(caught.value)
                assert "NOT_HERE" not in problem

    run(scenario())


@pytest.mark.long
def test_sole_member_with_a_wrong_state_directory_reports_the_mistake_and_loses_no_data(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        async with store(tmp_path, 3) as (nodes, routes):
            options, servers = nodes[3].host.options, [node.server.address for node in nodes.values()]
            await routes.change("join 3")
            await ShardClient(routes).put(KEYS[0], b"x")
            await rest(routes)
            await nodes[3].host.groups["shard-1"].snapshot()
            await nodes[3].close()
            state = StateOptions(directory=tmp_path / "other")
            async with await Node.open(options, servers, QUICK, slots=SLOTS, state=state) as wrong:
                while "correct that and start again" not in caplog.text:
                    await asyncio.sleep(0.02)
                assert f"had no pairs in {tmp_path / 'other'}" in wrong.report().note
            async with await Node.open(options, servers, QUICK, slots=SLOTS) as right:
                assert await ShardClient(routes).get(KEYS[0]) == b"x"
                assert "not open" not in right.report().note

    run(scenario())


@pytest.mark.slow
def test_full_disk_on_a_node_blocks_writes_only_while_that_node_is_the_leader(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with store(tmp_path, 2) as (nodes, routes):
            await routes.change("join 1,2")
            await rest(routes)
            group, client = nodes[1].host.groups["shard-1"], ShardClient(routes)
            await group.transfer(1, seconds=30)
            await client.put(KEYS[0], b"x")
            nodes[1].states.measure = lambda: None
            nodes[1].states.shortage = "node 1 is full"
            with pytest.raises(NoSpaceError):
                await client.put(KEYS[0], b"y")
            await group.transfer(2, seconds=30)
            await client.put(KEYS[0], b"z")

    run(scenario())


@pytest.mark.long
def test_shard_group_created_on_a_dead_node_can_be_removed_from_the_cluster_without_data_loss(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        async with store(tmp_path, 1) as (nodes, routes):
            await routes.change("join 1")
            client = ShardClient(routes)
            sums = {key: await client.add(key, 1) for key in KEYS}
            await rest(routes)
            async with newcomer(tmp_path, nodes, routes):
                pass
            await routes.change("join 4")
            await routes.change("leave 2")
            await rest(routes)
            assert list(routes.map.groups) == [1]
            await routes.change("join 1")
            await rest(routes)
            assert routes.map.owners.count(3) == SLOTS // 2
            assert {key: int(value) async for key, value in client.pairs()} == sums

    monkeypatch.setattr("examples.shardkv.node.REQUEST_SECONDS", 1.0)
    run(scenario())
