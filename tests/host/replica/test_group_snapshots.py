"""Installing a leader's snapshot on a follower, concurrently with appends, reads and other snapshots."""

from __future__ import annotations

import asyncio

import pytest
from virtual_cluster import GROUP, TICK_SECONDS, Cluster, Node, simulate

from pyraft import NO_LIMIT, StepError
from pyraft.host.options import GroupOptions
from pyraft.host.snapshots.manifest import Blocks
from pyraft.host.snapshots.store import SnapshotReader, SnapshotStore
from raftpb import Message, MessageType, Snapshot

FEW = GroupOptions(snapshot_entries=1000, catch_up_entries=5, slow_follower_bytes=0)


async def write(leader: Node, *lines: int) -> None:
    for line in lines:
        await leader.group.propose(b"%d" % line)


def copy_files(files: SnapshotReader, target: SnapshotStore) -> Snapshot:
    """Bring a snapshot to another node."""
    partial = target.receive(GROUP, files.manifest)
    for number, file, block in Blocks(files.manifest).all():
        if number in partial.missing:
            partial.put(number, files.block(file, block))
    return partial.finish()


async def snapshot_of(leader: Node, to: Node) -> Message:
    """Make one, bring its files to a follower, and return the message that follows them."""
    await leader.group.snapshot()
    kept = leader.group.driver.storage.snapshot()
    with leader.disk.snapshots.open(GROUP, kept) as files:
        copy_files(files, to.disk.snapshots)
    return Message(MessageType.MsgSnap, to.id, leader.id, leader.group.term, snapshot=kept)


def test_a_newer_snapshot_that_arrives_while_an_older_one_is_decoded_ends_up_installed() -> None:
    async def scenario() -> None:
        loop = asyncio.get_running_loop()
        cluster = await Cluster.open(options=FEW)
        leader, follower = await cluster.leader(), await cluster.follower()
        cluster.cut = {follower.id}
        for number, seconds in enumerate((1.0, 0.0)):  # the second is decoded faster
            await write(leader, *range(30 * number, 30 * number + 30))
            message = await snapshot_of(leader, follower)
            loop.thread_seconds = seconds
            follower.group.driver.step(message)
            await asyncio.sleep(0.01)
            loop.thread_seconds = 0.0
        await asyncio.sleep(2)
        assert not follower.failure.done()
        assert follower.group.driver.state.index == leader.group.driver.state.index
        assert follower.group.driver.state.digest() == leader.group.driver.state.digest()
        assert follower.notebook.lines == leader.notebook.lines
        cluster.cut = set()
        assert await follower.group.propose(b"x") == b"61"
        await cluster.end()

    simulate(scenario())


def test_follower_persists_a_received_snapshot_before_the_entries_that_follow_it() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open(options=FEW)
        leader, follower = await cluster.leader(), await cluster.follower()
        cluster.cut = {follower.id}
        await write(leader, *range(30))
        snapshot = await snapshot_of(leader, follower)
        await write(leader, 30)
        log = leader.group.driver.storage
        index = log.snapshot().metadata.index
        entries = log.entries(index + 1, log.last_index() + 1, NO_LIMIT)
        append = Message(
            MessageType.MsgApp, follower.id, leader.id, leader.group.term, log.term(index), index, entries=entries
        )
        arriving = [snapshot, append]

        # Another group of the host schedules the next round of processing before the follower has handled the snapshot.
        class OtherGroup:
            def prepare(self) -> None:
                if arriving:
                    follower.scheduler.mark(self)
                    follower.group.driver.step(arriving.pop(0))

        follower.scheduler.mark(OtherGroup())
        await asyncio.sleep(0.05)
        written = [(write.snapshot is not None, len(write.entries)) for write in follower.disk.writes]
        assert written[-2:] == [(True, 0), (False, len(entries))]
        cluster.cut = set()
        assert len(await cluster.until_equal()) == 31
        await cluster.end()

    simulate(scenario())


def test_a_snapshot_offer_with_a_stale_term_or_index_is_refused() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open(options=FEW)
        leader, follower = await cluster.leader(), await cluster.follower()
        cluster.cut = {follower.id}
        await write(leader, *range(30))
        message = await snapshot_of(leader, follower)
        follower.group.driver.check_offer(message)
        message.term -= 1
        with pytest.raises(StepError, match="of term"):
            follower.group.driver.check_offer(message)
        message.term += 1
        cluster.cut = set()
        await cluster.until_equal()
        with pytest.raises(StepError, match="beyond index"):
            follower.group.driver.check_offer(message)
        await cluster.end()

    simulate(scenario())


def test_a_repeated_offer_of_an_installed_snapshot_is_answered_with_msg_app_resp() -> None:
    """A follower installs a snapshot, and its leader then offers the same snapshot again. A mere refusal would leave
    the leader stuck, because an idle group never has a newer snapshot to offer. The follower must refuse, and also send
    a `MsgAppResp` that tells the leader which index it has reached.
    """

    async def scenario() -> None:
        cluster = await Cluster.open(options=FEW)
        leader, follower = await cluster.leader(), await cluster.follower()
        cluster.cut = {follower.id}
        await write(leader, *range(30))
        message = await snapshot_of(leader, follower)
        assert message.snapshot is not None
        index = message.snapshot.metadata.index
        follower.group.driver.step(message)
        await cluster.until(lambda: follower.group.driver.state.index == index)
        cluster.sent.clear()
        with pytest.raises(StepError, match="beyond index"):
            follower.group.driver.check_offer(message)
        answers = (MessageType.MsgAppResp, follower.id, index)
        await cluster.until(lambda: answers in [(one.type, one.from_, one.index) for one in cluster.sent], 1)
        await cluster.end()

    simulate(scenario())


def test_an_offer_of_the_snapshot_being_installed_is_refused() -> None:
    """A follower is offered the snapshot that it is still installing. It must refuse, because receiving the snapshot
    again would remove the files that it is reading.
    """

    async def scenario() -> None:
        loop = asyncio.get_running_loop()
        cluster = await Cluster.open(options=FEW)
        leader, follower = await cluster.leader(), await cluster.follower()
        cluster.cut = {follower.id}
        await write(leader, *range(30))
        message = await snapshot_of(leader, follower)
        loop.thread_seconds = 1.0
        follower.group.driver.step(message)
        await asyncio.sleep(0.5)
        assert follower.group.driver.state.index < 30
        with pytest.raises(StepError, match="beyond index"):
            follower.group.driver.check_offer(message)
        await cluster.end()

    simulate(scenario())


@pytest.mark.slow
def test_a_follower_prunes_received_snapshots_to_keep_snapshots() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open(options=FEW)
        leader, follower = await cluster.leader(), await cluster.follower()
        cluster.cut = {follower.id}
        for count in range(1, 6):
            await write(leader, *range(10))
            message = await snapshot_of(leader, follower)
            follower.group.driver.step(message)
            await cluster.until(lambda count=count: len(follower.notebook.lines) == 10 * count)  # type: ignore[misc]
        await asyncio.sleep(0.1)
        assert len(follower.disk.snapshots._files.names(str(GROUP))) == cluster.options.keep_snapshots
        await cluster.end()

    simulate(scenario())


def test_save_is_not_called_during_a_snapshot_install() -> None:
    """A follower is installing a snapshot into an on-disk state machine when its group is closed. Closing normally
    calls the state machine's `save`, which stores the state together with the applied index. During an install, that
    would store the old index with the new state, or fail halfway. Closing must wait for the install, and must not call
    `save`.
    """

    async def scenario() -> None:
        loop = asyncio.get_running_loop()
        cluster = await Cluster.open(options=FEW)
        leader, follower = await cluster.leader(), await cluster.follower()
        cluster.cut = {follower.id}
        await write(leader, *range(30))
        message = await snapshot_of(leader, follower)
        saved: list[float] = []

        class Durable:
            def save(self, _: bytes) -> None:
                saved.append(loop.time())

            def sync(self) -> None:
                pass

        follower.group.driver.state.durable = Durable()  # type: ignore[assignment]
        loop.thread_seconds = 60 * TICK_SECONDS
        begin = loop.time()
        follower.group.driver.step(message)
        await asyncio.sleep(30 * TICK_SECONDS)
        await follower.group.close()
        assert loop.time() - begin >= loop.thread_seconds
        assert saved == []
        await cluster.end()

    simulate(scenario())


def test_a_failed_snapshot_write_is_retried_in_an_idle_group(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario() -> None:
        cluster = await Cluster.open(1)
        leader = await cluster.leader()
        await leader.group.propose(b"x")

        def fail(*_: object) -> None:
            raise OSError("no space left")

        with monkeypatch.context() as full:
            full.setattr(leader.disk.snapshots, "begin", fail)
            asked = asyncio.create_task(leader.group.snapshot(seconds=20))
            await asyncio.sleep(2)
        assert await asked == leader.group.driver.state.index
        await cluster.end()

    simulate(scenario())


def test_reads_wait_while_a_snapshot_is_installed() -> None:
    async def scenario() -> None:
        loop = asyncio.get_running_loop()
        cluster = await Cluster.open(options=FEW)
        leader, follower = await cluster.leader(), await cluster.follower()
        await follower.group.read()
        late: list[Message] = []
        cluster.lose = lambda message: message.type is MessageType.MsgReadIndexResp and not late.append(message)
        reads = [asyncio.create_task(follower.group.read())]
        await asyncio.sleep(0.02)
        cluster.cut, follower.is_held_up = {follower.id}, True
        await write(leader, *range(30))
        message = await snapshot_of(leader, follower)
        loop.thread_seconds = 1.0
        follower.group.driver.step(message)
        await asyncio.sleep(0.1)
        follower.group.driver.step(late[0])
        reads.append(asyncio.create_task(follower.group.read(max_age=100)))
        await asyncio.sleep(0.5)
        assert not any(read.done() for read in reads)
        await asyncio.wait_for(asyncio.gather(*reads), 5)
        assert follower.group.status().applied == message.snapshot.metadata.index
        await cluster.end()

    simulate(scenario())


def test_disk_space_reserved_for_a_received_snapshot_is_released_if_raft_ignores_the_snapshot() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open(options=FEW)
        leader, follower = await cluster.leader(), await cluster.follower()
        store = follower.disk.snapshots
        store.copied.add(GROUP)
        await write(leader, *range(30))
        await follower.group.read()
        message = await snapshot_of(leader, follower)
        assert store._copies
        follower.group.driver.step(message)
        await asyncio.sleep(4 * TICK_SECONDS)
        assert not store._copies
        await cluster.end()

    simulate(scenario())


@pytest.mark.slow
def test_a_followers_first_proposal_completes_while_it_catches_up_by_snapshots():
    """Before its first proposal, a node registers a session by means of a log entry. Here the node is a lagging
    follower, and its leader compacts the log after every entry. The follower therefore never sees its registration as
    an entry, but only inside a snapshot. Registering again would only add an entry and require another snapshot. The
    follower must use the session from the snapshot, and complete its proposal.
    """

    async def scenario():
        cluster = await Cluster.open(
            options=GroupOptions(snapshot_entries=1, catch_up_entries=0, slow_follower_bytes=0)
        )
        leader, follower = await cluster.leader(), await cluster.follower()
        cluster.cut = {follower.id}
        for _ in range(3):
            await leader.group.propose(b"missed")
        await asyncio.sleep(0.3)
        cluster.bytes_per_second[follower.id] = 3000
        cluster.cut, cluster.sent = set(), []
        await cluster.until(lambda: any(message.type is MessageType.MsgSnap for message in cluster.sent))
        assert await follower.group.propose(b"first") == b"4"
        await cluster.end()

    simulate(scenario())
