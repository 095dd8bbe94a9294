"""Members of a group in one process, with a disk and a network that do as they are told, for use in virtual time."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from random import Random
from typing import Any

from pyraft import CompactedError, MemoryStorage, StepError, UnavailableError
from pyraft.host.base.workers import Workers
from pyraft.host.group import Group, NodeAddresses
from pyraft.host.log.interface import Record, Write
from pyraft.host.log.writer import Done, LogError
from pyraft.host.machine import Listener, Request
from pyraft.host.membership import Members
from pyraft.host.options import GroupOptions
from pyraft.host.replica.driver import Driver
from pyraft.host.replica.lifecycle import Lifecycle
from pyraft.host.replica.scope import Scope
from pyraft.host.replica.snapshots.loading import load
from pyraft.host.replica.turns import Turns
from pyraft.host.snapshots.manifest import Blocks
from pyraft.host.snapshots.store import SnapshotDamagedError, SnapshotReader, SnapshotStore
from raftpb import HardState, Message, MessageType, Snapshot, SnapshotMetadata, decode_message, encode_message

TICK_SECONDS = 0.1
GROUP = 7
QUEUED_BYTES = 4 << 20
"""What waits for a slow link, at most."""


class Notebook:
    """A state machine that writes down all that it is told, and answers with the number of the line."""

    def __init__(self) -> None:
        self.lines: list[bytes] = []

    def apply(self, requests: Sequence[Request]) -> list[bytes]:
        replies = []
        for request in requests:
            self.lines.append(request.data)
            replies.append(b"%d" % len(self.lines))
        return replies

    def capture(self) -> Callable[[], bytes]:
        lines = list(self.lines)
        return lambda: json.dumps([line.hex() for line in lines]).encode()

    def install(self, data: bytes) -> None:
        self.lines = [bytes.fromhex(line) for line in json.loads(data)]


class FakeDisk:
    """Takes its time, or fails; `stored` is what a restart would find."""

    def __init__(self) -> None:
        self.stored = MemoryStorage()
        self.snapshots = SnapshotStore()
        self.writes: list[Write] = []
        self.seconds = 0.001
        self.is_stuck = False
        self.is_broken = False
        self._last: asyncio.Future[None] | None = None

    def write(self, record: Record, is_wanted: Callable[[], bool] = lambda: True) -> Coroutine[Any, Any, None]:
        """Take the next place, whenever it is awaited."""
        before, self._last = self._last, asyncio.get_running_loop().create_future()
        return self._write(record, is_wanted, before, self._last)

    async def _write(
        self,
        record: Record,
        is_wanted: Callable[[], bool],
        before: asyncio.Future[None] | None,
        ended: asyncio.Future[None],
    ) -> None:
        try:
            if before is not None:
                await asyncio.wait([before])
            await asyncio.sleep(self.seconds)
            while self.is_stuck and is_wanted():
                await asyncio.sleep(TICK_SECONDS)
            if self.is_broken:
                raise LogError("disk", "it is broken")
            if not is_wanted():
                raise asyncio.CancelledError
            assert isinstance(record, Write)
            self.writes.append(record)
            self._store(record)
        finally:
            ended.set_result(None)

    def _store(self, write: Write) -> None:
        stored = self.stored
        if write.snapshot is not None:
            metadata = write.snapshot.metadata
            term = 0
            with suppress(CompactedError, UnavailableError):
                term = stored.term(metadata.index)
            if term == metadata.term:
                stored.create_snapshot(metadata.index, metadata.conf_state, write.snapshot.data)
            else:
                stored.apply_snapshot(write.snapshot)
            state, _ = stored.initial_state()  # what a snapshot covers is committed
            stored.set_hard_state(HardState(state.term, state.vote, max(state.commit, metadata.index)))
        stored.append(write.entries)
        if write.hard_state is not None:
            stored.set_hard_state(write.hard_state)
        if write.compact_to > 0:
            stored.compact(write.compact_to)


class Events(Listener):
    """Writes down what it hears."""

    def __init__(self) -> None:
        self.heard: list[tuple[object, ...]] = []

    def leader_started(self, term: int) -> None:
        self.heard.append(("leader_started", term))

    def leader_stopped(self, term: int) -> None:
        self.heard.append(("leader_stopped", term))

    def following_started(self, leader: int, term: int) -> None:
        self.heard.append(("following_started", leader, term))

    def following_stopped(self, leader: int) -> None:
        self.heard.append(("following_stopped", leader))

    def members_changed(self, members: Members) -> None:
        self.heard.append(("members_changed", members))

    def snapshot_made(self, index: int) -> None:
        self.heard.append(("snapshot_made", index))

    def snapshot_installed(self, index: int) -> None:
        self.heard.append(("snapshot_installed", index))

    def closed(self) -> None:
        self.heard.append(("closed",))


class FakeNetwork:
    """One node's way to the others."""

    def __init__(self, cluster: Cluster, id: int) -> None:
        self.peers: dict[int, str] = {}
        self.forgotten: set[int] = set()
        self._cluster = cluster
        self._id = id

    def send(self, group: int, message: Message) -> None:
        assert group == GROUP
        self._cluster.carry(self._id, message)

    def set_peer(self, group: int, id: int, url: str) -> None:
        self.peers[id] = url

    def forget_peer(self, group: int, id: int) -> None:
        self.peers.pop(id, None)
        self.forgotten.add(id)

    def wake_group(self, group: int) -> None:
        """No group rests here."""

    def announce(self, group: int, levels: Mapping[str, int]) -> None:
        self._cluster.levels[self._id] = levels
        for id, node in self._cluster.nodes.items():
            if id != self._id:
                node.group.driver.note_announcements()

    def announced(self, group: int, id: int) -> Mapping[str, int]:
        return self._cluster.levels.get(id, {})

    def send_digest(self, group: int, members: frozenset[int], index: int, digest: bytes) -> None:
        for id in members:
            self._cluster.carry_digest(self._id, id, index, digest)


def life_of(workers: Workers | None = None) -> Lifecycle:
    """The lifecycle of a group whose parts are tested without a driver."""

    def fail(error: BaseException) -> None:
        raise error

    return Lifecycle("group notebook", Scope(workers or Workers(), fail))


class Node:
    """A member that runs, and its collaborators. The disk survives a crash; nothing else does."""

    def __init__(
        self, cluster: Cluster, id: int, disk: FakeDisk, founders: Mapping[int, str] | None, options: GroupOptions
    ) -> None:
        self.id = id
        self.disk = disk
        self.is_alive = True
        self.is_held_up = False
        """Its clock stands still."""
        self.notebook = cluster.make_machine(id)
        self.network = FakeNetwork(cluster, id)
        self.events = Events()
        self.failure: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()
        self.turns = Turns(self.failure.set_result)
        driver = Driver(
            GROUP,
            "notebook",
            id,
            cluster.rng.randrange(2**62),
            loaded=load(GROUP, copy_of(disk.stored), self.notebook, disk.snapshots),
            snapshots=disk.snapshots,
            log=self,
            network=self.network,
            life=Lifecycle("group notebook", Scope(Workers(), self.turns.fail)),
            turns=self.turns,
            options=options,
            tick_seconds=TICK_SECONDS,
            founders=founders,
            listener=self.events,
            random=Random(cluster.rng.randrange(2**32)),
        )
        self.group = Group(driver, options, TICK_SECONDS, cluster.reachable, cluster.addresses_of)
        self._clock = asyncio.create_task(self._tick())

    async def write(self, record: Record) -> None:
        """To the disk, unless the node is dead by then."""
        await self.disk.write(record, lambda: self.is_alive)

    def submit(self, records: tuple[Record, ...], done: Done) -> None:
        """To the disk as well, one after the other."""
        writes = [self.disk.write(record, lambda: self.is_alive) for record in records]
        asyncio.create_task(self._submit(writes, done))  # noqa: RUF006

    async def _submit(self, writes: list[Coroutine[Any, Any, None]], done: Done) -> None:
        try:
            for write in writes:
                await write
        except LogError as error:
            done(error)
        except asyncio.CancelledError:
            pass  # the node is dead
        else:
            done(None)

    async def _tick(self) -> None:
        while True:
            await asyncio.sleep(TICK_SECONDS)
            if not self.is_held_up:
                self.tick(1)

    def tick(self, count: int) -> None:
        """Let it take ticks, the last of which is due now."""
        self.group.driver.tick(count, asyncio.get_running_loop().time())

    async def end(self) -> None:
        """Nothing moves it any more."""
        self.is_alive = False
        self.turns.stop()
        self.group.driver.fail_waiters("the process has died")  # as whoever is connected to it sees
        self._clock.cancel()
        await asyncio.gather(self._clock, return_exceptions=True)


class Cluster:
    """Nodes by id, and what is between them."""

    def __init__(
        self,
        size: int = 3,
        options: GroupOptions | None = None,
        make_machine: Callable[[int], Notebook] = lambda _: Notebook(),
    ) -> None:
        self.options = options if options is not None else GroupOptions()
        self.make_machine = make_machine
        self.rng = Random(size)
        self.urls = {id: f"node-{id}:1" for id in range(1, size + 1)}
        self.nodes: dict[int, Node] = {}
        self.disks: dict[int, FakeDisk] = {}
        self.seconds = 0.002
        """How long a message takes."""
        self.cut: set[int] = set()
        """Nodes that nothing reaches and that reach nobody."""
        self.lose: Callable[[Message], bool] = lambda _: False
        self.bytes_per_second: dict[int, float] = {}
        """By node, how much the link to it carries; what is not here is fast. Snapshots have a link of their own, and
        what would wait there too long is lost.
        """
        self._carried = 0
        self.sent: list[Message] = []
        self.levels: dict[int, Mapping[str, int]] = {}
        """What each node has announced; all hear of it at once."""
        self.digests: dict[int, set[bytes]] = {}
        """All that members said about their states, by index."""
        self._free_at: dict[tuple[int, int, bool], float] = {}
        """By sender, receiver, and whether it is for snapshots: when a slow link has carried all that it was given."""
        self.founders = dict(self.urls)
        for id in self.founders:
            self.start(id)

    def start(self, id: int) -> Node:
        """Start a node, or start it again from its disk. A founder whose disk is empty has told nobody anything."""
        self.urls.setdefault(id, f"node-{id}:1")
        disk = self.disks.setdefault(id, FakeDisk())
        is_founding = id in self.founders and disk.stored.last_index() == 0
        self.nodes[id] = Node(self, id, disk, self.founders if is_founding else None, self.options)
        return self.nodes[id]

    async def crash(self, id: int) -> None:
        """Let a node vanish in the midst of whatever it does."""
        await self.nodes.pop(id).end()

    async def end(self) -> None:
        """Let all of them vanish."""
        for id in list(self.nodes):
            await self.crash(id)

    def watch(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Begin something, whose failure does not matter."""
        task = asyncio.create_task(work)
        task.add_done_callback(lambda task: task.cancelled() or task.exception())
        return task

    async def pass_time(self, seconds: float) -> None:
        """Let the nodes run."""
        await asyncio.sleep(seconds)

    def reachable(self) -> set[int]:
        """The nodes that run and are not cut off."""
        return self.nodes.keys() - self.cut

    def addresses_of(self, id: int) -> NodeAddresses:
        """Where a node is."""
        return NodeAddresses(self.urls.get(id, ""), f"client-{id}" if id else "")

    def carry_digest(self, sender: int, to: int, index: int, digest: bytes) -> None:
        """A digest leaves."""
        self.digests.setdefault(index, set()).add(digest)
        if not {sender, to} & self.cut and to in self.nodes:
            self.nodes[to].group.driver.compare_digest(sender, index, digest)

    def carry(self, sender: int, message: Message) -> None:
        """A message leaves; encoded, as over a real network."""
        is_lost = self.lose(message)
        if not is_lost:
            self.sent.append(message)
        data = encode_message(message)
        files = self._open_files(sender, message)
        size = len(data) if files is None else files.manifest.size
        loop = asyncio.get_running_loop()
        begin = loop.time()
        if speed := self.bytes_per_second.get(message.to):
            link = (sender, message.to, message.type is MessageType.MsgSnap)
            if not link[2] and (self._free_at.get(link, 0.0) - begin) * speed > QUEUED_BYTES:
                loop.call_soon(self.nodes[sender].group.driver.report_unreachable, message.to)
                return
            begin = self._free_at[link] = max(begin, self._free_at.get(link, 0.0)) + size / speed
        self._carried += 1  # messages that leave together arrive in their order
        loop.call_at(begin + self.seconds + self._carried * 1e-10, self._arrive, sender, message, data, files, is_lost)

    def _open_files(self, sender: int, message: Message) -> SnapshotReader | None:
        """The files of a snapshot that leaves; None if it is something else, or damaged."""
        if message.type is not MessageType.MsgSnap or message.snapshot is None:
            return None
        try:
            return self.disks[sender].snapshots.open(GROUP, message.snapshot)
        except SnapshotDamagedError:
            return None

    def _arrive(self, sender: int, message: Message, data: bytes, files: SnapshotReader | None, is_lost: bool) -> None:
        target, source = self.nodes.get(message.to), self.nodes.get(sender)
        if is_lost:  # most are without a word; but what became of a snapshot is always told
            target = None
            if message.type is not MessageType.MsgSnap:
                return
        is_whole = message.type is not MessageType.MsgSnap or files is not None
        arrived = target is not None and is_whole and sender not in self.cut and message.to not in self.cut
        if files is not None:
            with files:
                arrived = target is not None and arrived and self._take_files(target, decode_message(data), files)
        if target is not None and arrived and sender not in target.network.forgotten:
            self.arrive(target, decode_message(data))
        if source is not None and message.type is MessageType.MsgSnap:
            source.group.driver.report_snapshot(message.to, arrived)
        if source is not None and not arrived:
            source.group.driver.report_unreachable(message.to)

    def _take_files(self, target: Node, message: Message, files: SnapshotReader) -> bool:
        """Let a node have the files of a snapshot that it wants."""
        try:
            target.group.driver.check_offer(message)
        except StepError:
            return False
        copy_files(files, target.disk.snapshots)
        return True

    def arrive(self, node: Node, message: Message) -> None:
        """A message reaches a node, whether it wants it or not."""
        with suppress(StepError):
            node.group.driver.step(message)

    async def leader(self) -> Node:
        """Who leads, once the reachable nodes agree."""
        async with asyncio.timeout(60):
            while True:
                reachable = [node for id, node in self.nodes.items() if id not in self.cut]
                told = {node.group.leader for node in reachable if not node.group.is_removed}
                if len(told) == 1 and (leader := told.pop()) in self.nodes and leader not in self.cut:
                    return self.nodes[leader]
                await asyncio.sleep(TICK_SECONDS)

    async def follower(self) -> Node:
        """One that does not lead."""
        leader = await self.leader()
        return next(node for id, node in self.nodes.items() if id != leader.id and id not in self.cut)

    async def until(self, condition: Callable[[], bool], seconds: float = 60.0) -> None:
        """Wait until something holds. Raises TimeoutError."""
        async with asyncio.timeout(seconds):
            while not condition():
                await asyncio.sleep(TICK_SECONDS / 100)

    async def until_equal(self) -> list[bytes]:
        """Wait until all notebooks are the same, and return the lines."""
        notebooks = [node.notebook for node in self.nodes.values()]
        await self.until(lambda: all(one.lines == notebooks[0].lines for one in notebooks))
        return notebooks[0].lines


def copy_files(files: SnapshotReader, target: SnapshotStore) -> Snapshot:
    """Bring a snapshot to another node."""
    partial = target.receive(GROUP, files.manifest)
    for number, file, block in Blocks(files.manifest).all():
        if number in partial.missing:
            partial.put(number, files.block(file, block))
    return partial.finish()


def copy_of(stored: MemoryStorage) -> MemoryStorage:
    """What a new process reads from the disk: values of its own."""
    copy = MemoryStorage()
    hard_state, _ = stored.initial_state()
    first, last = stored.first_index(), stored.last_index()
    snapshot = stored.snapshot()
    entries = stored.entries(first, last + 1, 2**62 - 1) if last >= first else []
    if first > 1:
        metadata = SnapshotMetadata(snapshot.metadata.conf_state, first - 1, stored.term(first - 1))
        copy.apply_snapshot(snapshot if metadata.index == snapshot.metadata.index else Snapshot(b"", metadata))
    copy.append(entries)
    if snapshot.metadata.index > max(0, first - 1):
        copy.create_snapshot(snapshot.metadata.index, snapshot.metadata.conf_state, snapshot.data)
    copy.set_hard_state(hard_state)
    return copy
