"""`save_and_send(defer_commit=True)`: a new commit index travels with the next write. Time is virtual."""

import asyncio
import shutil
from random import Random

import pytest

from pyraft import Config, MemoryStorage, Peer, RawNode, Ready
from pyraft.io import SqliteStorage, Transport
from pyraft.util.system import System
from raftpb import Entry, EntryType, HardState, Message, MessageType
from rafttest.virtual.loop import VirtualLoop
from rafttest.virtual.network import VirtualNetwork

PEERS = {1: "127.0.0.1:7101", 2: "127.0.0.1:7102"}
FIRST, SECOND = Entry(term=1, index=1, data=b"first"), Entry(term=1, index=2, data=b"second")
COMMIT = Message(MessageType.MsgApp, 2, 1, 1, 1, index=1, commit=1)
NEXT = Message(MessageType.MsgApp, 2, 1, 1, 1, index=1, entries=[SECOND], commit=1)
EARLIER = Message(MessageType.MsgApp, 2, 1, 1, 0, index=0, entries=[FIRST], commit=1)
BEAT = Message(MessageType.MsgHeartbeat, 2, 1, 1)
LATENCY = 0.0001


def committing(*messages, entry=FIRST):
    return Ready(hard_state=HardState(1, 0, 1), messages=list(messages), committed_entries=[entry], must_sync=False)


class Tracer:
    def trace_event(self, event):
        pass


class Leader:
    """Node 1 has saved one entry. `arrived` has the messages that node 2 has received."""

    def __init__(self, path, **options):
        self.path = path
        self.storage = SqliteStorage(path, create=True)
        self.node = RawNode(Config(id=1, storage=self.storage, **options))
        self.node.bootstrap([Peer(1), Peer(2)])
        self.storage.save(Ready(hard_state=HardState(1, 0, 0), entries=[FIRST]))
        self.arrived = []

    async def play(self, scenario):
        async def receive(m):
            self.arrived.append(m)

        self.follower = Transport(RawNode(Config(id=2, storage=MemoryStorage())), group="g", peers=PEERS)
        self.follower._network._deliver = receive
        async with self.follower, Transport(self.node, group="g", peers=PEERS) as self.transport:
            self.transport.send([BEAT])
            await asyncio.sleep(0.1)
            self.arrived.clear()
            await scenario(self)

    async def handle(self, ready, **options):
        await self.transport.save_and_send(ready, **{"defer_commit": True, **options})

    async def arrivals(self, seconds=5 * LATENCY):
        await asyncio.sleep(seconds)
        arrived, self.arrived = self.arrived, []
        return arrived

    def commit_after_kill(self):
        copy = self.path.parent.with_name("copy")
        shutil.rmtree(copy, ignore_errors=True)
        with SqliteStorage(shutil.copytree(self.path.parent, copy) / self.path.name) as storage:
            return storage.initial_state()[0].commit


@pytest.fixture
def play(tmp_path, monkeypatch):
    def play(scenario, **options):
        loop = VirtualLoop(lambda: LATENCY)
        loop.network = VirtualNetwork(loop, Random(1), lambda *_: LATENCY, lambda _: None)
        monkeypatch.setattr("pyraft.net.tcp.System", lambda: System(Random(1), loop.network.make_socket))
        leader = Leader(tmp_path / "node" / "raft.db", **options)
        with leader.storage:
            loop.run_until_complete(leader.play(scenario))
        loop.end()
        return leader

    return play


def test_new_commit_index_is_persisted_and_sent_to_followers_at_once_by_default(play):
    async def scenario(leader):
        await leader.transport.save_and_send(committing(COMMIT))
        assert leader.commit_after_kill() == 1
        assert await leader.arrivals() == [COMMIT]

    play(scenario)


@pytest.mark.parametrize("in_thread", [False, True])
def test_deferred_commit_index_is_persisted_with_the_next_log_write(play, in_thread):
    async def scenario(leader):
        await leader.handle(committing(COMMIT), in_thread=in_thread)
        assert (leader.storage.initial_state()[0].commit, leader.commit_after_kill()) == (1, 0)
        await leader.handle(Ready(entries=[SECOND], messages=[NEXT], must_sync=True), in_thread=in_thread)
        assert leader.commit_after_kill() == 1
        assert await leader.arrivals(1) == [NEXT]

    play(scenario)


def test_idle_leader_sends_a_deferred_commit_index_after_2_ms_and_persists_it_on_close(play):
    async def scenario(leader):
        await leader.handle(committing(COMMIT))
        assert await leader.arrivals(0.0019) == []
        assert await leader.arrivals() == [COMMIT]

    assert play(scenario).commit_after_kill() == 1


@pytest.mark.parametrize("later", [BEAT, EARLIER], ids=["another type", "an append of earlier entries"])
@pytest.mark.parametrize("how", ["send", "save_and_send"])
def test_deferred_commit_message_arrives_before_later_messages_to_the_same_peer(play, later, how):
    async def scenario(leader):
        await leader.handle(committing(COMMIT))
        if how == "send":
            leader.transport.send([later])
        else:
            await leader.handle(Ready(messages=[later], must_sync=False))
        assert await leader.arrivals() == [COMMIT, later]
        assert await leader.arrivals(1) == []

    play(scenario)


def test_hard_state_with_a_new_vote_is_written_without_deferral(play):
    async def scenario(leader):
        await leader.handle(Ready(hard_state=HardState(2, 2, 1), must_sync=True))
        assert leader.commit_after_kill() == 1

    play(scenario)


def test_new_term_with_the_same_vote_is_written_at_once(tmp_path):
    with SqliteStorage(tmp_path / "node" / "raft.db", create=True) as storage:
        for term in (1, 2):
            storage.save(Ready(hard_state=HardState(term, 3, 0), must_sync=True), defer_commit=True)
        with SqliteStorage(shutil.copytree(tmp_path / "node", tmp_path / "killed") / "raft.db") as killed:
            assert killed.initial_state()[0] == HardState(2, 3, 0)


@pytest.mark.parametrize("next_ready_comes_first", [False, True])
def test_commit_index_is_sent_without_deferral_for_seconds_after_a_slow_apply_blocks_the_event_loop(
    play, next_ready_comes_first
):
    async def scenario(leader):
        await leader.handle(committing(COMMIT))
        asyncio.get_running_loop()._now += 0.105  # An apply blocks the loop, and the append is 0.1 s late.
        if next_ready_comes_first:
            await leader.handle(Ready(entries=[SECOND], messages=[NEXT], must_sync=True))
        await leader.arrivals()
        for seconds, expected in ((2.4, [COMMIT]), (0.2, [])):
            await asyncio.sleep(seconds)
            await leader.handle(committing(COMMIT))
            assert await leader.arrivals() == expected

    play(scenario)


def test_commit_index_stops_being_deferred_after_three_event_loop_stalls_of_25_ms(play):
    async def scenario(leader):
        held = []
        for _ in range(6):
            await leader.handle(committing(COMMIT))
            held.append(await leader.arrivals() == [])
            asyncio.get_running_loop()._now += 0.025
            await leader.arrivals()
        assert held == [True, True, True, False, False, False]

    play(scenario)


def test_the_commit_of_a_membership_change_is_sent_at_once(play):
    async def scenario(leader):
        await leader.handle(committing(COMMIT, entry=Entry(EntryType.EntryConfChange, 1, 1)))
        assert await leader.arrivals() == [COMMIT]

    play(scenario)


def test_deferred_commit_index_is_sent_to_followers_when_the_transport_closes(play):
    async def scenario(leader):
        await leader.handle(committing(COMMIT))
        await leader.transport.close()
        assert await leader.arrivals() == [COMMIT]

    play(scenario)


@pytest.mark.parametrize("kind", [MessageType.MsgProp, MessageType.MsgReadIndex])
def test_leader_sends_commit_indexes_at_once_for_one_second_after_a_follower_forwards_a_request(play, kind):
    async def scenario(leader):
        leader.follower.send([Message(kind, 1, 2, entries=[Entry(data=b"request")])])
        for seconds, expected in ((0.9, [COMMIT]), (0.2, [])):
            await asyncio.sleep(seconds)
            await leader.handle(committing(COMMIT))
            assert await leader.arrivals() == expected

    play(scenario)


def test_appends_of_a_node_with_a_trace_logger_are_neither_merged_nor_dropped(play):
    async def scenario(leader):
        await leader.handle(committing(COMMIT))
        await leader.handle(Ready(entries=[SECOND], messages=[EARLIER, NEXT], must_sync=True))
        assert await leader.arrivals() == [COMMIT, EARLIER, NEXT]

    play(scenario, trace_logger=Tracer())
