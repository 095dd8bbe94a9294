"""Procedures of examples/shardkv/README.md, with and without the conditions that it states."""

import asyncio
import shutil
from functools import partial

import pytest
import test_shardkv_nodes
from deployment import simulate
from manual import commands, fill, succeed
from test_shardkv_backup import begin_again, once
from test_shardkv_nodes import OTHER, Store
from test_shardkv_recovery import KEYS, RECOVERY, Shards

from examples.shardkv import states
from examples.shardkv.backup import save
from examples.shardkv.client import NoSpaceError, ShardClient
from examples.shardkv.routes import Routes
from examples.shardkv.shard.commands import Kind, decode_command
from examples.shardkv.slots import slot_of
from pyraft.host import NotServedError


@pytest.mark.long
def test_replacing_the_only_member_of_a_group_changes_its_backend(tmp_path):
    async def scenario(cluster):
        await cluster.found_store(4, "3")
        cluster.kinds[4] = OTHER
        await cluster.start(4)
        await asyncio.sleep(3)
        await cluster.say("replace", "3", "4")
        cluster.kill(3)
        assert cluster.opened[4].states.kinds == {1: OTHER}
        assert await cluster.count() == {2}

    simulate(scenario, tmp_path, kind=Store)


@pytest.mark.long
@pytest.mark.extended
def test_slot_whose_move_a_recovered_node_had_missed_returns_with_an_earlier_backup(tmp_path):
    _, recover, *_ = commands(*RECOVERY)
    file, slot = tmp_path / "store.backup", slot_of(KEYS[0])

    async def scenario(cluster):
        await cluster.begin(6, "1,2,3", "4,5,6")
        async with Routes([cluster.server(1)]) as routes:
            if (await routes.refresh()).owners[slot] == 2:
                await cluster.ctl("move", str(slot), "1")
                await cluster.ctl("wait")
            await save(routes, file)
            await asyncio.sleep(1)
            cluster.kill(4)
            await cluster.ctl("move", str(slot), "2")
            await cluster.ctl("wait")
            cluster.kill(5, 6)
            succeed(fill(recover, {"shardkv-4": cluster.nodes[4].directory}))
            await cluster.start(4)
            await asyncio.sleep(5)
            with pytest.raises(NotServedError, match=f"slot {slot} was not served .* its group does not have it"):
                await save(routes, tmp_path / "later.backup", seconds=5)
        await begin_again(cluster, file, (1, 2, 3))
        assert await cluster.count() == {2}

    simulate(scenario, tmp_path, kind=Shards)


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("max_group_bytes", [0, 1 << 20])
def test_large_group_restored_into_memory_accepts_writes_only_with_a_higher_limit(
    max_group_bytes, tmp_path, monkeypatch
):
    file = tmp_path / "store.backup"
    monkeypatch.setattr(states, "MAX_BYTES", 10)  # in place of 48 MiB
    options = partial(states.StateOptions, max_group_bytes=max_group_bytes)
    monkeypatch.setattr(test_shardkv_nodes, "StateOptions", options)

    async def scenario(cluster):
        await cluster.found_store(3, "1,2,3")
        async with Routes([cluster.server(1)]) as routes:
            await save(routes, file)
        cluster.kinds = dict.fromkeys((1, 2, 3), "memory")
        await begin_again(cluster, file, (1, 2, 3))
        if max_group_bytes:
            assert await cluster.count() == {2}
        else:
            with pytest.raises(NoSpaceError, match="the group has more than 10 bytes"):
                await cluster.count()

    simulate(scenario, tmp_path, kind=Store)


@pytest.mark.long
@pytest.mark.parametrize("is_emptied", [True, False])
def test_restored_store_admits_old_nodes_only_with_empty_directories(is_emptied, tmp_path):
    file = tmp_path / "store.backup"

    async def scenario(cluster):
        await cluster.begin(6, "4,5,6")
        async with Routes([cluster.server(1)]) as routes:
            await save(routes, file)
        cluster.kill(4, 5, 6)
        others = {id: cluster.nodes.pop(id) for id in (4, 5, 6)}
        await begin_again(cluster, file, (1, 2, 3))
        assert await cluster.count() == {2}

        cluster.nodes |= others
        if is_emptied:
            for node in others.values():
                shutil.rmtree(node.directory)
        await cluster.start(*others)
        await asyncio.sleep(5)
        if is_emptied:
            await cluster.ctl("members", "1", "4,5,6")
            await cluster.ctl("wait")
            await asyncio.sleep(5)
        else:
            for node in others.values():
                assert "belongs to another store" in str(node.host.failure.result())
                await cluster.call(node.id, node.host.close())
                node.host = None
            with pytest.raises(AssertionError, match="node 4 is not known"):
                await cluster.ctl("members", "1", "4,5,6")
        assert await cluster.count() == {3}

    simulate(scenario, tmp_path, kind=Shards)


@pytest.mark.long
def test_initial_member_of_a_restored_store_stops_if_it_has_its_old_directory(tmp_path):
    file, old = tmp_path / "store.backup", tmp_path / "old"

    async def scenario(cluster):
        await cluster.begin(3, "3")
        async with Routes([cluster.server(1)]) as routes:
            await save(routes, file)
        cluster.kill(3)
        shutil.copytree(cluster.nodes[3].directory, old)
        await begin_again(cluster, file, (1, 2, 3))
        cluster.kill(3)
        node = cluster.nodes[3]
        node.directory = old
        await cluster.start(3)
        await asyncio.sleep(10)
        assert "belongs to another store" in str(node.host.failure.result())
        await cluster.call(3, node.host.close())
        node.host = None

    simulate(scenario, tmp_path, kind=Shards)


@pytest.mark.long
def test_shard_groups_outlive_a_recovery_that_gives_the_meta_group_a_new_cluster(tmp_path):
    async def scenario(cluster):
        cluster.meta = (1, 2, 3, 4)
        await cluster.begin(5, "2", "5")
        await asyncio.sleep(1)
        cluster.kill(*cluster.nodes)
        succeed(["pyraft", "recover", str(cluster.nodes[1].directory), "--yes"])
        cluster.meta = (1,)
        await cluster.start(1, 2, 5)
        await asyncio.sleep(10)
        assert await cluster.count() == {2}

    simulate(scenario, tmp_path, kind=Shards)


@pytest.mark.long
def test_check_fails_while_the_other_copy_is_being_removed(tmp_path):
    async def scenario(cluster):
        await cluster.found_store(3, "1,2")
        await asyncio.sleep(2)
        await cluster.say("members", "1", "1")
        assert "group 1: a membership change is under way" in await cluster.say("status", "--check", code=1)
        await cluster.say("wait")
        await asyncio.sleep(1)
        await cluster.say("status", "--check")

    simulate(scenario, tmp_path, kind=Store)


@pytest.mark.long
@pytest.mark.parametrize("lost_nodes_return", [True, False])
def test_recovered_group_keeps_acknowledged_writes_only_if_the_lost_nodes_stay_off(lost_nodes_return, tmp_path):
    _, recover, *_ = commands(*RECOVERY)

    async def scenario(cluster):
        await cluster.begin(6, "4,5,6")
        await asyncio.sleep(1)
        cluster.kill(4, 5, 6)
        succeed(fill(recover, {"shardkv-4": cluster.nodes[4].directory, "shard-2": "shard-1"}))
        await cluster.start(*((5, 6) if lost_nodes_return else (4,)))
        assert await cluster.count() == {2}
        await cluster.start(4)
        await asyncio.sleep(10)
        assert await cluster.count() == ({2} if lost_nodes_return else {3})

    simulate(scenario, tmp_path, kind=Shards)


@pytest.mark.long
@pytest.mark.parametrize("has_token", [True, False], ids=["its session and number", "ctl again"])
def test_add_after_an_unknown_outcome_counts_once_only_if_it_is_resent_with_its_token(has_token, tmp_path, monkeypatch):
    """A `client_token` of gRPC is the session and the number of the operation that its node sends."""

    async def lose_reply(client, command, group, propose=ShardClient._propose):
        reply = await propose(client, command, group)
        if decode_command(command).kind is Kind.ADD:
            raise NotServedError("the connection broke", may_still_happen=True)
        return reply

    async def scenario(cluster):
        await cluster.found_store(3, "1,2,3")
        async with Routes([cluster.server(1)]) as routes:
            await routes.refresh()
            operation = await once(ShardClient(routes), KEYS[0])
            words = ("--seconds", "5", "add", KEYS[0].decode(), "1")
            with monkeypatch.context() as patch:
                patch.setattr(ShardClient, "_propose", lose_reply)
                if has_token:
                    with pytest.raises(NotServedError) as raised:
                        await ShardClient(routes, seconds=5).send(operation)
                    assert raised.value.may_still_happen
                else:
                    await cluster.say(*words, code=3)
            assert await ShardClient(routes).get(KEYS[0]) == b"2"
            total = await (ShardClient(routes).send(operation) if has_token else cluster.say(*words))
            assert int(total) == int(await ShardClient(routes).get(KEYS[0])) == (2 if has_token else 3)

    simulate(scenario, tmp_path, kind=Store)


@pytest.mark.long
def test_backup_of_shardkv_omits_no_group_but_fails_until_its_node_is_back(tmp_path):
    file = tmp_path / "store.backup"

    async def scenario(cluster):
        await cluster.begin(3, "1,2", "3")
        cluster.kill(3)
        await asyncio.sleep(5)
        async with Routes([cluster.server(1)]) as routes:
            with pytest.raises(NotServedError, match="was not served"):
                await save(routes, file, seconds=5)
            assert not file.exists()
            await cluster.start(3)
            await save(routes, file)
        await begin_again(cluster, file, (1, 2, 3))
        assert await cluster.count() == {2}

    simulate(scenario, tmp_path, kind=Shards)
