"""The advice of shardkv's manual, and what happens without it."""

import asyncio
import shutil
from contextlib import AsyncExitStack

import grpc
import pytest
import virtual_time
from test_rpc import served
from test_store_on_hosts import KEYS, SLOTS, rest, run, store

from examples.shardkv import ctl
from examples.shardkv.client import ShardClient
from examples.shardkv.node import Node
from examples.shardkv.routes import Routes
from examples.shardkv.rpc import eraftkv_pb2 as pb
from examples.shardkv.states import StateOptions
from pyraft.host import GroupOptions, NotServedError
from pyraft.host.runtime.repair import Opening

pytestmark = pytest.mark.long


def in_virtual_time(scenario):
    with asyncio.Runner(loop_factory=lambda: virtual_time.VirtualLoop(real_seconds=0.0002)) as runner:
        runner.run(asyncio.wait_for(scenario, 300))


def addresses_of(nodes):
    return [node.server.address for node in nodes.values()]


async def exit_code(servers, *arguments):
    return await ctl.run(["--servers", ",".join(servers), "--seconds", "3", *arguments])


@pytest.mark.parametrize("waits", [True, False])
def test_change_of_the_backend_deletes_the_last_copy_unless_it_waits_for_the_status_check(
    tmp_path, capsys, monkeypatch, waits
):
    pytest.importorskip("rocksdict")
    ask, has_rolled = Opening._ask, asyncio.Event()

    async def ask_slowly(*arguments):
        await has_rolled.wait()
        return await ask(*arguments)

    if not waits:  # The copy of one key could otherwise win the race against the next restart.
        monkeypatch.setattr(Opening, "_ask", ask_slowly)

    async def scenario():
        async with store(tmp_path, 3) as (nodes, routes), AsyncExitStack() as restarted:
            servers, key = addresses_of(nodes), KEYS[0].decode()
            await routes.change("join 1,2,3")
            await rest(routes)
            await ShardClient(routes).put(KEYS[0], b"precious")
            for node in nodes.values():
                await node.host.groups["shard-1"].read()
                await node.host.groups["shard-1"].snapshot()
            for id, node in nodes.items():
                await node.close()
                shutil.rmtree(tmp_path / str(id) / "shards" / "shard-1.sqlite")
                state = StateOptions(kind="rocksdb")
                new = await Node.open(node.host.options, servers, GroupOptions(), slots=SLOTS, state=state)
                await restarted.enter_async_context(new)
                while waits and await exit_code(servers, "status", "--check"):
                    await asyncio.sleep(0.05)
            has_rolled.set()
            capsys.readouterr()
            found = await exit_code(servers, "get", key), capsys.readouterr().out
            assert found == ((0, "precious\n") if waits else (1, ""))

    in_virtual_time(scenario())


def test_ctl_exits_with_1_for_a_missing_key_or_an_outage_and_with_3_for_an_unknown_outcome(tmp_path, monkeypatch):
    async def scenario():
        async with store(tmp_path, 3) as (nodes, routes):
            servers, key = addresses_of(nodes), KEYS[0].decode()
            await routes.change("join 1,2")
            await rest(routes)
            assert await exit_code(servers, "get", key) == 1
            assert await exit_code(servers, "put", key, "value") == 0
            follower, propose = nodes[3 - nodes[1].host.groups["shard-1"].leader], Routes.propose

            async def lose_the_quorum_first(routes, group, command, *arguments, **options):
                if b"other" in command:
                    await follower.close()
                return await propose(routes, group, command, *arguments, **options)

            monkeypatch.setattr(Routes, "propose", lose_the_quorum_first)
            assert await exit_code(servers, "put", key, "other") == 3
            assert await exit_code(servers, "get", key) == 1

    in_virtual_time(scenario())


@pytest.mark.parametrize("calls_again", [False, True], ids=["the client's retry", "a second call"])
def test_write_whose_answer_is_lost_counts_once_unless_its_caller_repeats_it(tmp_path, monkeypatch, calls_again):
    async def scenario():
        async with store(tmp_path, 1) as (_, routes):
            await routes.change("join 1")
            await rest(routes)
            client, propose, applied = ShardClient(routes), Routes.propose, asyncio.Event()
            await client.add(KEYS[0], 1)

            async def lose_the_first_answer(*arguments, **options):
                answer = await propose(*arguments, **options)
                if not applied.is_set():
                    applied.set()
                    await asyncio.sleep(1)
                    raise NotServedError("the answer was lost", may_still_happen=True)
                return answer

            monkeypatch.setattr(Routes, "propose", lose_the_first_answer)
            call = asyncio.create_task(client.add(KEYS[0], 10))
            await applied.wait()
            if calls_again:
                call.cancel()
                call = client.add(KEYS[0], 10)
            assert await call == (21 if calls_again else 11)

    in_virtual_time(scenario())


def test_call_with_64_writes_of_a_session_can_be_retried_and_one_with_65_cannot(tmp_path):
    async def scenario():
        async with served(tmp_path) as (stub, routes):
            await routes.change("join 1")
            await rest(routes)

            async def call_twice(key, size):
                session = int((await stub.one(pb.OPEN_SESSION, key)).value)
                tokens = [pb.ClientToken(session=session, number=number + 1) for number in range(size)]
                writes = [pb.KvOpPair(op_type=pb.ADD, key=key, value=b"1", client_token=token) for token in tokens]
                call = pb.ClientOperationReq(kvs=writes)
                await stub.operate(call, timeout=30)
                return [int(pair.value) for pair in (await stub.operate(call, timeout=30)).kvs]

            assert await call_twice(KEYS[0], 64) == list(range(1, 65))
            with pytest.raises(grpc.aio.AioRpcError, match="REPLY_FORGOTTEN"):
                await call_twice(KEYS[1], 65)

    run(scenario())
