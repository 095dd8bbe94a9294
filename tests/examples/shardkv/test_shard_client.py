"""shardkv's client and its gRPC statuses, with fake groups: sessions, timeouts and routing."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import grpc
import pytest
from virtual_time import run

from examples.shardkv.client import ShardClient
from examples.shardkv.meta.cluster_map import ClusterMap, ShardGroup
from examples.shardkv.routes import Routes
from examples.shardkv.rpc import eraftkv_pb2 as pb
from examples.shardkv.rpc.service import Service
from examples.shardkv.shard import Shard
from examples.shardkv.shard.commands import Code, Kind, Operation, Order, Reply, Step
from examples.shardkv.shard.questions import answer
from examples.shardkv.slots import SLOTS, slot_of
from pyraft.host import NotServedError, Request

KEY = b"key"


class OneGroup(Routes):
    """Group 1 has the slot of KEY. `before` is called with each command, and may raise. `receiver`: group 2. If
    `map_seconds` is not 0, the meta group has no quorum, which is noticed after that time.
    """

    def __init__(self) -> None:
        super().__init__(["127.0.0.1:1"])
        self.map = ClusterMap(1, 1, {1: "127.0.0.1:1"}, {1: ShardGroup((1,))}, (1,) * SLOTS)
        self.shard = Shard()
        self.receiver: Shard | None = None
        self.map_seconds = 0.0
        self.before: Callable[[], Any] = lambda: None
        for step, data in ((Step.PREPARE, b""), (Step.OWN, bytes(16))):
            self.shard.apply([Request(1, 1, Order(step, slot_of(KEY), 1, data).encode())])

    async def refresh(self) -> ClusterMap:
        """It never changes."""
        if self.map_seconds:
            await asyncio.sleep(self.map_seconds)
            refuse()
        return self.map

    async def change(self, command: str, version: int = 0) -> int:
        """Say that it was done."""
        return version

    async def ask(self, group: int, question: bytes) -> bytes:
        """Answer at once."""
        return answer(self.receiver if group == 2 and self.receiver is not None else self.shard, question)

    async def propose(self, group: int, command: bytes) -> bytes:
        """Apply it at once."""
        if (waits := self.before()) is not None:
            await waits
        return self.shard.apply([Request(1, 1, command)])[0]


class CallEndedError(Exception):
    """A call has ended with this status."""


class Call:
    """A call of gRPC that has some seconds."""

    def __init__(self, seconds: float) -> None:
        self._end = asyncio.get_running_loop().time() + seconds

    def time_remaining(self) -> float:
        return self._end - asyncio.get_running_loop().time()

    async def abort(self, code: Any, text: str, trailing_metadata: Any = ()) -> None:
        raise CallEndedError(code, text)


def refuse() -> None:
    raise NotServedError("no quorum", may_still_happen=False)


def test_write_succeeds_after_earlier_writes_failed_to_open_the_client_session() -> None:
    """A client opens a session on its first write.

    One attempt to open it is cancelled and another is refused, and neither failure may keep a third write from
    succeeding.
    """

    async def scenario() -> None:
        routes = OneGroup()
        client = ShardClient(routes, 0.05)
        routes.before = refuse
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.01):
                await client.put(KEY, b"x")
        with pytest.raises(NotServedError):
            await client.put(KEY, b"x")
        routes.before = lambda: None
        await client.put(KEY, b"x")

    run(scenario())


def test_writes_waiting_for_one_session_to_open_keep_their_own_timeouts() -> None:
    """Two writes wait for the same client session, which takes 2 s to open.

    The write with a 1 s timeout must fail without also failing the write with a 30 s timeout.
    """

    async def scenario() -> None:
        routes = OneGroup()
        client = ShardClient(routes, 30.0)
        routes.before = lambda: asyncio.sleep(2.0)
        hasty = asyncio.create_task(client.within(1.0).put(KEY, b"1"))
        await asyncio.sleep(0)
        await client.put(KEY, b"2")
        with pytest.raises(NotServedError, match="no session was opened") as caught:
            await hasty
        assert not caught.value.may_still_happen

    run(scenario())


def test_concurrent_writes_replace_an_expired_session_with_one_new_session() -> None:
    async def scenario() -> None:
        routes = OneGroup()
        client, other = ShardClient(routes), ShardClient(routes)
        await client.put(KEY, b"0")
        for _ in range(256):
            other._sessions.clear()
            await other.put(KEY, b"0")
        routes.before = lambda: asyncio.sleep(0)
        assert sorted(await asyncio.gather(*(client.add(KEY, 1) for _ in range(20)))) == [*range(1, 21)]
        other._sessions.clear()
        await other.put(KEY, b"x")
        assert (await next(iter(other._sessions.values()))).number % 2**48 == 1 + 256 + 1 + 1

    run(scenario())


def test_write_in_an_expired_session_fails_with_may_still_happen() -> None:
    async def scenario() -> None:
        client = ShardClient(OneGroup())
        with pytest.raises(NotServedError, match="SESSION_EXPIRED") as caught:
            await client.send(Operation(Kind.ADD, KEY, b"1", session=9, number=1))
        assert caught.value.may_still_happen

    run(scenario())


def test_unanswered_write_times_out_with_may_still_happen() -> None:
    async def scenario() -> None:
        routes = OneGroup()
        client = ShardClient(routes, 0.05)
        await client.put(KEY, b"x")
        routes.before = lambda: asyncio.sleep(60)
        async with asyncio.timeout(10):
            with pytest.raises(NotServedError) as caught:
                await client.put(KEY, b"x")
        assert caught.value.may_still_happen

    run(scenario())


def test_writes_queued_behind_unanswered_writes_keep_their_timeout() -> None:
    """A server keeps 64 replies per session, so a client sends at most 64 writes at once and queues the others.

    If the server never answers, time spent in that queue must count towards each write's timeout.
    """

    async def scenario() -> None:
        routes = OneGroup()
        client = ShardClient(routes, 1.0)
        await client.put(KEY, b"x")
        routes.before = lambda: asyncio.sleep(60)
        begin = asyncio.get_running_loop().time()
        ended = await asyncio.gather(*(client.put(KEY, b"x") for _ in range(640)), return_exceptions=True)
        assert asyncio.get_running_loop().time() < begin + 3
        assert [error.may_still_happen for error in ended if isinstance(error, NotServedError)] == (
            [True] * 64 + [False] * 576
        )

    run(scenario())


def test_slow_slot_map_refresh_does_not_delay_a_write() -> None:
    async def scenario() -> None:
        routes = OneGroup()
        client = ShardClient(routes)
        await client.put(KEY, b"x")
        # The delays imitate a shard group that is electing a leader, and a meta group without a quorum.
        routes.before = lambda: asyncio.sleep(0.3)
        routes.map_seconds = 20.0
        async with asyncio.timeout(1):
            await client.put(KEY, b"x")

    run(scenario())


def test_client_reads_from_the_old_owner_while_the_new_group_imports_the_slot() -> None:
    async def scenario() -> None:
        routes = OneGroup()
        client = ShardClient(routes, 1.0)
        await client.put(KEY, b"x")
        routes.receiver = Shard()
        routes.receiver.apply([Request(1, 1, Order(Step.PREPARE, slot_of(KEY), 2, b"").encode())])
        # The client has cached the importing group as the slot's location, as after an earlier move.
        client._places[slot_of(KEY)] = 2
        assert await client.get(KEY) == b"x"

    run(scenario())


def test_applied_group_removal_gets_grpc_status_unknown_if_rereading_the_slot_map_times_out() -> None:
    async def scenario() -> None:
        routes = OneGroup()
        change = pb.ClusterShardGroupChangeReq(change_type=pb.REMOVE_SHARDGROUP, shardgroup_id=1)
        routes.map_seconds = 20.0
        with pytest.raises(CallEndedError, match="done, but the map") as caught:
            await Service(routes).process_cluster_shardgroup_change(change, Call(0.5))
        assert caught.value.args[0] is grpc.StatusCode.UNKNOWN

    run(scenario())


def test_client_refreshes_its_map_to_find_a_slot_that_moved_twice() -> None:
    """A hash slot has moved from shard group 1 to group 2 and on to group 3, and is now moving back to group 2. A
    client with an outdated slot map asks group 1 for a key, and is redirected to group 2. Group 2 replies that it is
    still importing the slot, so the client returns to group 1. To leave this loop, the client must fetch the current
    map and read from group 3.
    """

    class Moving(OneGroup):
        async def refresh(self) -> ClusterMap:
            self.map = ClusterMap(2, 3, {1: "127.0.0.1:1"}, {3: ShardGroup((1,))}, (3,) * SLOTS)
            return self.map

        async def ask(self, group: int, question: bytes) -> bytes:
            replies = {1: Reply(Code.MOVED, (2).to_bytes(8)), 2: Reply(Code.IMPORTING), 3: Reply(Code.DONE, b"x")}
            return replies[group].encode()

    async def scenario() -> None:
        assert await ShardClient(Moving()).get(KEY) == b"x"

    run(scenario())


def test_unanswered_read_times_out_without_may_still_happen() -> None:
    async def scenario() -> None:
        routes = OneGroup()
        routes.ask = lambda *_: asyncio.sleep(60, b"")  # type: ignore[method-assign]
        with pytest.raises(NotServedError) as caught:
            await ShardClient(routes, 0.5).get(KEY)
        assert not caught.value.may_still_happen

    run(scenario())


def test_write_to_an_unassigned_slot_gets_status_unavailable() -> None:
    async def scenario() -> None:
        routes = OneGroup()
        routes.map = ClusterMap()
        write = pb.KvOpPair(op_type=pb.PUT, key=KEY)
        with pytest.raises(CallEndedError) as caught:
            await Service(routes).process_rw_operation(pb.ClientOperationReq(kvs=[write]), Call(0.5))
        assert caught.value.args[0] is grpc.StatusCode.UNAVAILABLE

    run(scenario())


@pytest.mark.parametrize(
    ("first", "status"),
    [
        pytest.param(pb.ADD, grpc.StatusCode.UNKNOWN, id="a write was done"),
        pytest.param(pb.GET, grpc.StatusCode.UNAVAILABLE, id="only a read"),
    ],
)
def test_failed_batch_gets_status_unknown_only_if_it_already_applied_a_write(first: Any, status: Any) -> None:
    async def scenario() -> None:
        routes = OneGroup()
        service = Service(routes)
        await service._client.put(KEY, b"1")
        pairs = [pb.KvOpPair(op_type=first, key=KEY, value=b"1"), pb.KvOpPair(op_type=pb.PUT, key=KEY, value=b"x")]
        answers = iter([None]) if first == pb.ADD else iter([])

        def refuse_the_second() -> None:
            if next(answers, refuse) is refuse:
                refuse()

        routes.before = refuse_the_second
        with pytest.raises(CallEndedError, match="operation 2 of 2, those before it were done: ") as caught:
            await service.process_rw_operation(pb.ClientOperationReq(kvs=pairs), Call(0.5))
        assert caught.value.args[0] is status

    run(scenario())


def test_write_with_a_deduplication_token_gets_grpc_status_unknown_if_the_node_cannot_serve_it() -> None:
    """A write that carries a deduplication token may be a retry.

    A node that cannot serve it does not know whether an earlier attempt was applied, so it must report the outcome as
    unknown.
    """

    async def scenario() -> None:
        routes = OneGroup()
        routes.before = refuse
        write = pb.KvOpPair(op_type=pb.ADD, key=KEY, value=b"1", client_token=pb.ClientToken(session=7, number=1))
        with pytest.raises(CallEndedError) as caught:
            await Service(routes).process_rw_operation(pb.ClientOperationReq(kvs=[write]), Call(0.5))
        assert caught.value.args[0] is grpc.StatusCode.UNKNOWN

    run(scenario())


def test_batch_whose_replies_exceed_the_size_limit_gets_invalid_argument() -> None:
    async def scenario() -> None:
        service = Service(OneGroup())
        await service._client.put(KEY, bytes(1 << 20))
        read = pb.KvOpPair(op_type=pb.GET, key=KEY)
        with pytest.raises(CallEndedError, match=r"operation 3 of 1000, .* ask in smaller calls") as caught:
            await service.process_rw_operation(pb.ClientOperationReq(kvs=[read] * 1000), Call(5.0))
        assert caught.value.args[0] is grpc.StatusCode.INVALID_ARGUMENT

    run(scenario())


def test_closing_a_client_ends_its_connections_to_a_shard_group_that_was_just_removed() -> None:
    async def scenario() -> None:
        async with Routes(["127.0.0.1:1"]) as routes:
            routes.map = OneGroup().map
            asking = asyncio.ensure_future(routes.ask(1, b""))
            await asyncio.sleep(0)
            routes.learn(ClusterMap(2))
        with pytest.raises(NotServedError, match="the client was closed"):
            await asking
        assert asyncio.all_tasks() == {asyncio.current_task()}

    run(scenario())
