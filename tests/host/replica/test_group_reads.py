"""Reads by ReadIndex and by lease: a read waits for the applied state, and stale responses complete no later read."""

from __future__ import annotations

import asyncio
import math
from types import SimpleNamespace
from typing import Any, cast

import pytest
from virtual_cluster import Cluster, simulate
from virtual_hosts import address
from virtual_time import VirtualLoop, run

from pyraft import NodeLike, ReadDroppedError, ReadDropReason, Role
from pyraft.host.base.latencies import Latencies
from pyraft.host.errors import NotLeaderError
from pyraft.host.options import GroupOptions
from pyraft.host.replica.leading.lease_clock import LeaseClock
from pyraft.host.replica.requests.reads import Reads
from pyraft.util.errors import NotServedError
from raftpb import Entry, EntryType, Message, MessageType


class Node:
    """Takes questions, or does not."""

    def __init__(self) -> None:
        self.asked: list[bytes] = []
        self.refuses = False
        self.seconds = 0.0
        """The time that the process stands still while it asks."""

    def read_index(self, context: bytes) -> None:
        if self.refuses:
            raise ReadDroppedError(ReadDropReason.NO_LEADER)
        self.asked.append(context)
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualLoop)
        loop.hold_up(self.seconds)


class Process:
    """The readers of one process, and the node that they ask."""

    def __init__(self, nonce: int = 7) -> None:
        self.node = Node()
        self.reads = Reads(1, nonce, 100, timeout_ticks=50, latencies=Latencies())

    def ask(self) -> bytes:
        """Begin a round; return its context."""
        self.reads.ask(cast(NodeLike, self.node))
        return self.node.asked[-1]


@pytest.mark.parametrize("stage", ["unasked", "asked", "deferred"])
def test_closing_the_group_fails_a_pending_read_at_any_stage(stage: str) -> None:
    async def scenario() -> None:
        process = Process()
        reader = process.reads.defer() if stage == "deferred" else process.reads.add()
        if stage == "asked":
            process.ask()
        process.reads.fail_all("closed")
        assert isinstance(reader.exception(), NotServedError)

    run(scenario())


def test_a_read_fails_after_its_timeout_ticks() -> None:
    async def scenario() -> None:
        process = Process()
        first = process.reads.add()
        process.reads.on_ticks(49, 1000)
        second = process.reads.add()
        assert not first.done()
        process.reads.on_ticks(1, 1000)
        assert isinstance(first.exception(), NotServedError)
        assert not second.done()
        process.reads.answer(process.ask())
        assert second.done()

    run(scenario())


def test_a_read_added_during_a_read_index_round_waits_for_the_next_round() -> None:
    async def scenario() -> None:
        process = Process()
        first = process.reads.add()
        context = process.ask()
        second = process.reads.add()
        assert process.ask() == context  # one at a time
        process.reads.answer(context)
        assert (first.done(), second.done()) == (True, False)
        assert process.ask() != context
        process.reads.answer(context)
        assert not second.done()

    run(scenario())


@pytest.mark.parametrize("loss", ["silence", "another leader", "aborted"])
def test_a_late_read_index_response_completes_only_reads_from_before_its_request(loss: str) -> None:
    async def scenario() -> None:
        process = Process()
        reader = process.reads.add()
        old = process.ask()
        if loss == "silence":
            process.reads.on_ticks(9, 10)
            assert process.ask() == old
            process.reads.on_ticks(1, 10)
            assert process.reads.why_waiting == "the leader does not answer"
        elif loss == "another leader":
            process.reads.ask_again()
        else:
            process.reads.abort(old)
        later = process.reads.add()
        new = process.ask()
        assert new != old
        process.reads.answer(old)
        assert (reader.done(), later.done()) == (True, False)  # late, it still counts for who came before it
        process.reads.answer(new)
        assert later.done()

    run(scenario())


def test_a_read_index_response_with_another_process_nonce_completes_no_read() -> None:
    async def scenario() -> None:
        earlier, now = Process(nonce=7), Process(nonce=8)
        readers = [earlier.reads.add(), now.reads.add()]
        context = earlier.ask()
        assert now.ask() != context
        now.reads.answer(context)
        assert not readers[1].done()

    run(scenario())


def test_state_freshness_counts_from_when_the_read_index_request_was_sent() -> None:
    async def scenario() -> None:
        process = Process()
        process.node.seconds = 5.0
        process.reads.add()
        asked_at = asyncio.get_running_loop().time()
        context = process.ask()
        await asyncio.sleep(3)
        assert process.reads.fresh_at == -math.inf
        process.reads.answer(context)
        assert process.reads.fresh_at == asked_at

    run(scenario())


def test_no_read_index_is_sent_for_a_cancelled_read() -> None:
    async def scenario() -> None:
        process = Process()
        process.reads.add().cancel()
        process.reads.ask(cast(NodeLike, process.node))
        assert process.node.asked == []
        process.node.refuses = True
        reader = process.reads.add()
        process.reads.ask(cast(NodeLike, process.node))
        assert process.reads.why_waiting == "no leader is known; ask again when one is"
        await asyncio.sleep(0)
        assert len(process.reads) == 1
        process.reads.fail_all("over")
        assert isinstance(reader.exception(), NotServedError)
        await asyncio.sleep(0)
        assert len(process.reads) == 0

    run(scenario())


# -- in a group


def test_a_read_on_any_node_sees_all_acknowledged_writes() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open()
        leader = await cluster.leader()
        for number in range(1, 30):
            await leader.group.propose(b"%d" % number)
            for node in cluster.nodes.values():
                await node.group.read()
                assert len(node.notebook.lines) >= number
        await cluster.end()

    simulate(scenario())


def test_concurrent_reads_share_read_index_requests() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open()
        follower = await cluster.follower()
        await follower.group.read()
        cluster.sent.clear()
        await asyncio.gather(*(follower.group.read() for _ in range(500)))
        assert sum(message.type is MessageType.MsgReadIndex for message in cluster.sent) <= 2
        await cluster.end()

    simulate(scenario())


@pytest.mark.parametrize("kind", [MessageType.MsgReadIndex, MessageType.MsgReadIndexResp], ids=str)
def test_a_lost_read_index_is_retried_with_a_new_context(kind: MessageType) -> None:
    async def scenario() -> None:
        cluster = await Cluster.open()
        follower = await cluster.follower()
        lost: list[Message] = []

        def lose(message: Message) -> bool:
            if message.type is kind and not lost:
                lost.append(message)
                return True
            return False

        cluster.lose = lose
        cluster.sent.clear()
        await follower.group.read()
        asked = [m.entries[0].data for m in [*lost, *cluster.sent] if m.type is MessageType.MsgReadIndex]
        assert len(asked) == len(set(asked)) == 2
        await cluster.end()

    simulate(scenario())


def test_a_leader_that_is_cut_off_answers_no_reads() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open()
        old = await cluster.leader()
        await old.group.propose(b"x")
        cluster.cut = {old.id}
        reading = asyncio.create_task(old.group.read())
        await (await cluster.leader()).group.propose(b"y")
        assert not reading.done()
        cluster.cut = set()
        await reading
        assert old.notebook.lines == [b"x", b"y"]
        await cluster.end()

    simulate(scenario())


def test_a_read_on_a_partitioned_follower_raises_not_served_error() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open()
        follower = await cluster.follower()
        await cluster.until(lambda: not follower.group.why_unfit())
        cluster.cut = {follower.id}
        with pytest.raises(NotServedError) as told:
            await follower.group.read()
        assert not told.value.may_still_happen
        assert follower.group.status().waiting_reads == 0
        await cluster.end()

    simulate(scenario())


def test_a_read_on_a_lagging_follower_waits_for_the_missing_entry() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open()
        follower, leader = await cluster.follower(), await cluster.leader()
        await leader.group.propose(b"x")
        await cluster.until_equal()
        cluster.lose = lambda message: message.to == follower.id and message.type is MessageType.MsgApp
        await leader.group.propose(b"y")
        reading = asyncio.create_task(follower.group.read())
        await asyncio.sleep(0.5)
        assert not reading.done()
        assert len(follower.notebook.lines) == 1
        cluster.lose = lambda _: False
        await reading
        assert follower.notebook.lines == [b"x", b"y"]
        await cluster.end()

    simulate(scenario())


def test_a_read_index_response_from_before_a_restart_completes_no_read() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open()
        follower = await cluster.follower()
        answers: list[Message] = []

        def note(message: Message) -> bool:
            if message.type is MessageType.MsgReadIndexResp:
                answers.append(message)
            return message.type is MessageType.MsgReadIndexResp

        cluster.lose = note
        old = asyncio.create_task(follower.group.read())
        await cluster.until(lambda: bool(answers))
        await cluster.crash(follower.id)
        old.cancel()
        follower = await cluster.start(follower.id)
        await cluster.until(lambda: follower.group.leader != 0)
        reading = asyncio.create_task(follower.group.read())
        await asyncio.sleep(0.01)
        follower.group.driver.step(answers[0])
        await asyncio.sleep(0.5)
        assert not reading.done()
        cluster.lose = lambda _: False
        await reading
        await cluster.end()

    simulate(scenario())


@pytest.mark.slow
def test_read_within_max_age_sends_no_read_index() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open()
        follower, leader = await cluster.follower(), await cluster.leader()

        async def questions(max_age: float) -> int:
            cluster.sent.clear()
            await follower.group.read(max_age=max_age)
            return sum(message.type is MessageType.MsgReadIndex for message in cluster.sent)

        assert await questions(math.inf) == 0  # whatever is here
        assert await questions(1000.0) == 1  # it was never confirmed
        before = asyncio.get_running_loop().time()
        await asyncio.sleep(1.0)
        assert [await questions(age) for age in (2.0, 0.9, 0.0)] == [0, 1, 1]
        assert asyncio.get_running_loop().time() - before < 1.1
        await leader.group.propose(b"x")
        cluster.cut = {follower.id}
        await asyncio.sleep(1.0)
        await follower.group.read(max_age=2.0)
        with pytest.raises(NotServedError):
            await follower.group.read(max_age=0.5)
        await follower.group.read(max_age=math.inf)
        await cluster.end()

    simulate(scenario())


def test_a_leader_reads_without_a_round_trip_until_its_lease_expires() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open(options=GroupOptions(lease_reads=True, promise_lease=True))
        leader = await cluster.leader()
        await leader.group.propose(b"x")
        await asyncio.sleep(1.0)
        before = asyncio.get_running_loop().time()
        await leader.group.read()
        assert asyncio.get_running_loop().time() == before
        cluster.cut = {leader.id}
        await asyncio.sleep(2.0)
        with pytest.raises(NotServedError):
            await leader.group.read()
        await cluster.end()

    simulate(scenario())


@pytest.mark.parametrize("asks", ["itself", "a follower"])
@pytest.mark.parametrize("has_write_in_flight", [False, True])
def test_a_leader_paused_beyond_its_lease_serves_no_lease_read(asks: str, has_write_in_flight: bool) -> None:
    """A leader that serves reads under a lease is paused. Another node is elected and commits a write. The old leader
    then gets a read before it has processed the clock ticks that it missed. Its lease is counted in ticks, and so still
    looks valid. It must not answer from its stale state.
    """

    async def scenario() -> None:
        cluster = await Cluster.open(options=GroupOptions(lease_reads=True, promise_lease=True))
        leader = await cluster.leader()
        await leader.group.propose(b"old")
        await asyncio.sleep(1.0)
        leader.is_held_up = True
        cluster.cut = {leader.id}
        if has_write_in_flight:
            leader.group.submit(b"late")
        successor = await cluster.leader()
        await successor.group.propose(b"new")
        cluster.sent.clear()
        if asks == "itself":
            reading = asyncio.create_task(leader.group.read())
        else:
            context = Entry(EntryType.EntryNormal, data=b"question")
            question = Message(MessageType.MsgReadIndex, leader.id, successor.id, entries=[context])
            leader.group.driver.step(question)
        await asyncio.sleep(0.001)
        leader.tick(50)
        await asyncio.sleep(0.001)
        assert not [message for message in cluster.sent if message.type is MessageType.MsgReadIndexResp]
        if asks == "itself":
            assert not reading.done()
            leader.is_held_up = False
            cluster.cut = set()
            await reading
            assert leader.notebook.lines in ([b"old", b"new"], [b"old", b"new", *[b"late"] * has_write_in_flight])
        await cluster.end()

    simulate(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("keeps", ["lease_reads", "promise_lease"])
def test_a_paused_follower_still_withholds_its_vote_for_the_whole_lease(keeps: str) -> None:
    """A leader's lease is safe only if followers do not vote for some ticks after they last heard from it. Here a
    follower's ticks are delayed while it still hears from its leader. The leader is then cut off, the follower gets
    nine overdue ticks at once, and a third node campaigns. Those ticks stand for time before the leader's last message.
    The follower must not count them, and must withhold its vote until the lease has ended.
    """

    async def scenario() -> None:
        cluster = await Cluster.open(options=GroupOptions(lease_reads=True, promise_lease=True))
        leader = await cluster.leader()
        voter, rival = (node for id, node in cluster.nodes.items() if id != leader.id)
        cluster.options = GroupOptions(lease_reads=keeps == "lease_reads", promise_lease=True)
        await cluster.crash(voter.id)
        voter = await cluster.start(voter.id)
        await leader.group.propose(b"old")
        cluster.lose = lambda message: {message.from_, message.to} == {leader.id, rival.id}
        await asyncio.sleep(3.0)
        voter.is_held_up = True
        await asyncio.sleep(0.95)
        cluster.lose = lambda message: leader.id in (message.from_, message.to)
        heard = asyncio.get_running_loop().time()
        voter.tick(9)
        voter.is_held_up = False
        while rival.group.leader != rival.id:
            assert rival.group.driver.node.campaign() is None
            rival.group.driver.wake()
            await asyncio.sleep(0.03)
        assert asyncio.get_running_loop().time() - heard > 0.8, "the leader has a lease"
        await rival.group.propose(b"new")
        reading = asyncio.create_task(leader.group.read())
        await asyncio.sleep(0.01)
        assert not reading.done()
        reading.cancel()
        await cluster.end()

    simulate(scenario())


def test_a_late_tick_does_not_extend_the_lease() -> None:
    async def scenario() -> None:
        loop = asyncio.get_running_loop()
        cluster = await Cluster.open(1, GroupOptions(lease_reads=True))
        node = (await cluster.leader()).group.driver.node
        clock = LeaseClock(0.1, GroupOptions(lease_reads=True))
        due = loop.time()
        await asyncio.sleep(0.09)
        clock.tick(node, 1, 1, due)
        assert not clock.is_behind()
        await asyncio.sleep(0.02)
        assert clock.is_behind()
        await cluster.end()

    simulate(scenario())


def test_late_ticks_do_not_shorten_the_time_that_a_follower_withholds_its_vote_for_a_leader_lease() -> None:
    """A follower protects its leader's lease by not voting for a number of clock ticks. Here one tick comes very late,
    and the next ones come closer together until they are on schedule again. Counting each at once would let the
    follower vote too early. Its tick count must stay within a quarter of a tick of the time that has really passed.
    """

    class Follower:
        """Counts its ticks."""

        ticks = 0

        def basic_status(self) -> Any:
            return SimpleNamespace(soft_state=SimpleNamespace(role=Role.StateFollower))

        def tick(self, count: int) -> None:
            self.ticks += count

    async def scenario() -> None:
        loop = asyncio.get_running_loop()
        clock, node = LeaseClock(1.0, GroupOptions(promise_lease=True)), Follower()
        begin = loop.time()
        for due, late in enumerate((0.9, 0.65, 0.4, 0.15, 0.0, 0.0, 0.0, 0.0), 1):
            await asyncio.sleep(begin + due + late - loop.time())
            clock.tick(cast(NodeLike, node), 1, 1, begin + due)
        assert node.ticks <= 1 + (loop.time() - begin - 1.9) + 0.25

    run(scenario())


def test_forward_false_on_a_follower_raises_not_leader_error_naming_the_leader() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open()
        follower, leader = await cluster.follower(), await cluster.leader()
        await leader.group.read(forward=False)
        assert await leader.group.propose(b"x", forward=False) == b"1"
        for request in (follower.group.read(forward=False), follower.group.propose(b"y", forward=False)):
            with pytest.raises(NotLeaderError, match=f"node {leader.id} leads") as told:
                await request
            where = (told.value.leader, told.value.address, told.value.client_address)
            assert where == (leader.id, address(leader.id), f"client-{leader.id}")
            assert not told.value.may_still_happen
        for id in (leader.id, next(id for id in cluster.nodes if id not in (leader.id, follower.id))):
            await cluster.crash(id)
        await cluster.until(lambda: follower.group.leader == 0)
        with pytest.raises(NotLeaderError, match="no leader is known") as told:
            await follower.group.read(forward=False)
        assert (told.value.leader, told.value.address, told.value.client_address) == (0, "", "")
        await cluster.end()

    simulate(scenario())
