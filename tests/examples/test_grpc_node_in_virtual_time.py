"""`examples/grpc_node.py` with slow disks and bad links. A stand-in for `grpc.aio` carries its calls."""

import asyncio
import json
import logging
from contextlib import asynccontextmanager
from functools import partial
from random import Random
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from virtual_time import run
from waiting import until

from pyraft import Config
from pyraft.io import SqliteStorage
from raftpb import MessageType, decode_message

grpc = pytest.importorskip("grpc")
Status = grpc.StatusCode
pytestmark = pytest.mark.slow

ADDRESSES = {id: f"127.0.0.1:710{id}" for id in (1, 2, 3)}


async def abort(status, reason):
    raise grpc.aio.AioRpcError(status, None, None, reason)


def types_in(frame):
    while frame:
        end = 4 + int.from_bytes(frame[:4])
        yield decode_message(frame[4:end]).type
        frame = frame[end:]


class Group:
    def __init__(self, caplog):
        self.caplog, self.servers, self.refusals = caplog, {}, {}
        self.sync_seconds, self.bytes_per_second, self.is_in_thread = 0, 1e9, False
        self.cut_off, self.timed_out = None, set()

    def server(self, handlers, options):
        def add_secure_port(address, credentials):
            self.servers[address] = handlers[0], asyncio.Lock()

        self.server_options = dict(options)
        return AsyncMock(add_secure_port=add_secure_port)

    def secure_channel(self, address, credentials, options):
        self.channel_options = dict(options)
        return SimpleNamespace(unary_unary=lambda method: partial(self.carry, address, method))

    async def carry(self, address, method, frame, metadata, timeout):
        """A frame from or to the node that is `cut_off` waits, as it does in TCP."""
        sender = json.loads(dict(metadata)["sender-bin"])[1]
        try:
            async with asyncio.timeout(timeout):
                while ADDRESSES.get(self.cut_off) in (sender, address):
                    await asyncio.sleep(0.05)
                await asyncio.sleep(0.001 + len(frame) / self.bytes_per_second)
        except TimeoutError:
            self.timed_out.update(types_in(frame))
            await abort(Status.DEADLINE_EXCEEDED, "too slow")
        if address in self.refusals:
            await abort(Status.UNAVAILABLE, self.refusals[address])
        return await self.admit(address, method, frame, metadata)

    async def admit(self, address, method, data, metadata=()):
        """Let calls in one at a time, with a turn of the event loop between them, as `grpc.aio` does."""
        handler, entrance = self.servers[address]
        async with entrance:
            await asyncio.sleep(0)
        context = SimpleNamespace(abort=abort, invocation_metadata=lambda: metadata)
        return await handler.service(SimpleNamespace(method=method)).unary_unary(data, context)

    async def call(self, id, *request):
        """Return the answer of one attempt, or the status of its failure."""
        try:
            return json.loads(await self.admit(ADDRESSES[id], "/example.Dict/Call", json.dumps(request).encode()))
        except grpc.RpcError as error:
            return error.code()

    async def begin_put(self, id, key, value, pause):
        """Return the task of a write, `pause` seconds after its start."""
        write = asyncio.create_task(self.call(id, "put", key, value))
        await asyncio.sleep(pause)
        return write

    def logged(self, beginning):
        return [text.removeprefix(beginning) for text in self.caplog.messages if text.startswith(beginning)]

    def leaders(self):
        return [text for text in self.logged("the leader is ") if text.isdigit()]

    def has_kept_its_leader(self):
        return self.leaders() == [str(self.leader)] * 3

    @asynccontextmanager
    async def running(self):
        from examples.grpc_node import serve

        async with asyncio.TaskGroup() as tasks:
            nodes = [tasks.create_task(serve(id, at, [*ADDRESSES.values()], True)) for id, at in ADDRESSES.items()]
            await until(lambda: len(self.leaders()) == 3, seconds=10)
            self.leader = int(self.leaders()[0])
            self.follower = self.leader % 3 + 1
            assert await self.call(self.follower, "put", "key", "first") is None
            yield
            for handler, _ in self.servers.values():
                call = handler.service(SimpleNamespace(method="/example.Dict/Call")).unary_unary
                assert not call.__self__.requests, "a node remembers a request that has ended"
            for node in nodes:
                node.cancel()


@pytest.fixture
def play(monkeypatch, caplog):
    group = Group(caplog)

    class SlowStorage(SqliteStorage):
        def __init__(self, path, **options):
            super().__init__(":memory:")

        def save(self, write):
            super().save(write)
            loop, seconds = asyncio.get_running_loop(), group.sync_seconds * write.must_sync
            if group.is_in_thread:
                loop.thread_seconds = seconds
            else:
                loop.hold_up(seconds)

    def run_in_executor(run_job, executor, *job):
        assert executor is not None, "an application may keep the default executor busy"
        group.is_in_thread = True
        result = run_job(executor, *job)  # The virtual loop runs the job at once.
        group.is_in_thread = False
        return result

    async def start_and_play(scenario):
        loop = asyncio.get_running_loop()
        loop.run_in_executor = partial(run_in_executor, loop.run_in_executor)
        async with group.running():
            await scenario(group)

    caplog.set_level(logging.INFO, "examples.grpc_node")
    monkeypatch.setattr("examples.grpc_node.SqliteStorage", SlowStorage)
    monkeypatch.setattr("pyraft.Config", partial(Config, random=Random(1)))
    monkeypatch.setattr(grpc.aio, "server", group.server)
    monkeypatch.setattr(grpc.aio, "secure_channel", group.secure_channel)
    return lambda scenario: run(start_and_play(scenario))


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_burst_of_writes_succeeds_on_a_slow_disk(play, role):
    async def scenario(group):
        group.sync_seconds = 0.05
        writes = [group.call(getattr(group, role), "put", str(key), "") for key in range(250)]
        assert set(await asyncio.gather(*writes)) == {None}
        assert group.has_kept_its_leader()

    play(scenario)


def test_a_burst_of_large_writes_waits_for_room_in_the_quota_of_uncommitted_entries(play, monkeypatch):
    async def scenario(group):
        group.sync_seconds = 0.05
        writes = [group.call(group.leader, "put", "key", "x" * 100_000) for _ in range(50)]
        assert set(await asyncio.gather(*writes)) == {None}

    monkeypatch.setattr("pyraft.Config", partial(Config, random=Random(1), max_uncommitted_entries_size=3 << 20))
    play(scenario)


def test_the_leader_survives_syncs_that_take_most_of_an_election_timeout(play):
    async def scenario(group):
        group.sync_seconds = 0.7
        assert {await group.call(group.leader, "put", "key", "") for _ in range(10)} == {None}
        assert group.has_kept_its_leader()

    play(scenario)


@pytest.mark.parametrize(("role", "arrives"), [("leader", True), ("follower", False)])
def test_reads_overtake_a_write_on_a_narrow_link_and_it_arrives_late_unless_it_is_forwarded(play, role, arrives):
    """The entry takes ten seconds for each hop. A read needs a round of heartbeats."""

    async def scenario(group):
        group.bytes_per_second, value = 10_000, "x" * 100_000
        write = await group.begin_put(getattr(group, role), "key", value, pause=1)
        assert await group.call(group.follower, "get", "key") == "first"
        assert not write.done()
        assert await write is Status.DEADLINE_EXCEEDED
        await asyncio.sleep(20)
        assert await group.call(group.follower, "get", "key") == (value if arrives else "first")
        assert group.has_kept_its_leader()

    play(scenario)


@pytest.mark.parametrize("count", [1, 250], ids=["one frame", "a backlog"])
def test_forwarded_writes_that_have_timed_out_do_not_replace_newer_values(play, count):
    async def scenario(group):
        group.cut_off, keys = group.follower, [str(key) for key in range(count)]
        writes = [await group.begin_put(group.follower, key, "old", pause=0.002) for key in keys]
        assert set(await asyncio.gather(*writes)) == {Status.DEADLINE_EXCEEDED}
        assert set(await asyncio.gather(*(group.call(group.leader, "put", key, "new") for key in keys))) == {None}
        await asyncio.sleep(0.1)
        group.cut_off = None
        await asyncio.sleep(2)
        assert set(await asyncio.gather(*(group.call(group.leader, "get", key) for key in keys))) == {"new"}

    play(scenario)


def test_a_leader_that_was_cut_off_passes_on_no_writes_that_have_timed_out(play):
    async def scenario(group):
        group.cut_off = group.leader
        followers = [id for id in ADDRESSES if id != group.leader]
        writes = [await group.begin_put(id, "key", "old", pause=0.1) for id in followers * 2]
        assert set(await asyncio.gather(*writes)) == {Status.DEADLINE_EXCEEDED}
        assert await group.call(group.follower, "put", "key", "new") is None
        await asyncio.sleep(5)
        group.cut_off = None
        await asyncio.sleep(2)
        assert await group.call(group.follower, "get", "key") == "new"

    play(scenario)


def test_a_forwarded_write_outlasts_an_older_one_in_its_frame(play):
    """The first write holds up the queue for five seconds, so the other two share the next frame."""

    async def scenario(group):
        group.cut_off = group.follower
        writes = [await group.begin_put(group.follower, "key", "", pause) for pause in (0.2, 0.6, 4.6)]
        group.cut_off = None
        assert await asyncio.gather(*writes) == [Status.DEADLINE_EXCEEDED, Status.DEADLINE_EXCEEDED, None]

    play(scenario)


def test_a_write_that_has_expired_in_the_queue_does_not_travel_with_a_younger_one(play):
    """The old write waits behind another, and a stall of the event loop lets it expire before it is taken."""

    async def scenario(group):
        group.cut_off = group.follower
        writes = [await group.begin_put(group.follower, "key", "old", pause) for pause in (0.1, 0.7)]
        young = await group.begin_put(group.follower, "other", "", pause=4.1)
        asyncio.get_running_loop().hold_up(0.3)
        await asyncio.sleep(0.1)
        group.cut_off = None
        assert await asyncio.gather(*writes, young) == [Status.DEADLINE_EXCEEDED, Status.DEADLINE_EXCEEDED, None]
        assert await group.call(group.leader, "get", "key") == "first"

    play(scenario)


def test_proposals_for_the_old_leader_do_not_shorten_the_deadline_of_the_new_leaders_appends(play):
    async def scenario(group):
        group.cut_off = group.leader
        followers = [id for id in ADDRESSES if id != group.leader]
        writes = [await group.begin_put(id, "key", "x" * 40_000, pause=0.05) for id in followers * 3]
        await asyncio.sleep(3.7)
        assert not group.has_kept_its_leader()
        group.cut_off, group.bytes_per_second = None, 10_000
        await asyncio.gather(*writes, asyncio.sleep(10))
        assert group.timed_out == {MessageType.MsgProp}

    play(scenario)


def test_only_channels_ask_grpc_to_replace_a_silent_connection(play):
    """A server's pings would drop a paused client, and a shorter `ping_timeout_ms` would break off a slow snapshot."""

    def pings(options):
        return {name for name, ms in options.items() if ("keepalive" in name or "ping" in name) and ms < 60_000}

    async def scenario(group):
        assert pings(group.channel_options) == {"grpc.keepalive_time_ms", "grpc.keepalive_timeout_ms"}
        assert not pings(group.server_options)

    play(scenario)


def test_a_node_logs_its_address_and_each_new_reason_for_losing_frames(play):
    async def scenario(group):
        for reason in ("is down", "bad certificate", None, "bad certificate"):
            group.refusals = {ADDRESSES[group.follower]: reason} if reason else {}
            await asyncio.sleep(0.4)
        reasons = group.logged(f"node {group.follower} has not accepted a frame: ")
        assert reasons == ["is down", "bad certificate", "bad certificate"]
        assert group.logged("serving at ") == [*ADDRESSES.values()]

    play(scenario)


def test_a_failed_write_stops_the_node(play, monkeypatch):
    def fail(storage, write):
        raise OSError("the disk has failed")

    async def scenario(group):
        monkeypatch.setattr("examples.grpc_node.SqliteStorage.save", fail)
        await group.call(group.leader, "put", "key", "")

    with pytest.raises(ExceptionGroup) as failure:
        play(scenario)
    assert failure.group_contains(OSError, match="the disk has failed")


def test_a_second_pending_add_is_aborted(play):
    async def scenario(group):
        adds = [group.call(group.leader, "add", 1, ADDRESSES[1]) for _ in range(2)]
        assert await asyncio.gather(*adds) == [None, Status.ABORTED]

    play(scenario)
