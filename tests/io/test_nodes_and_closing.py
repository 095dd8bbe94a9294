"""What pyraft.io does with each kind of node: recording, bursts, snapshots for new members, and closing."""

import ast
import asyncio
from contextlib import closing
from pathlib import Path

import pytest
from waiting import SECONDS, until

import pyraft.io
from pyraft import (
    Config,
    Duties,
    MemoryStorage,
    MisuseError,
    NodeLike,
    Peer,
    ProposalDroppedError,
    RawNode,
    ReadyLoop,
    aio,
)
from pyraft.host import Limits
from pyraft.io import SqliteStorage, Transport
from raftpb import ConfChange, ConfChangeType, Entry, EntryType, Message, MessageType, decode_change
from rafttest.record import Player, RecordingNode, read_segment

SMALL = Limits(message_bytes=2 << 20, snapshot_bytes=2 << 20)
VOTE = Message(MessageType.MsgVote, 1, 2, 1)


class ReleasedProxy:
    """A user's proxy, with nothing but what `NodeProxy` asks for."""

    def __init__(self, node):
        self.raw = node.raw
        for name in vars(NodeLike):
            if not name.startswith("_"):
                setattr(self, name, getattr(node, name))


class Saving(Duties):
    def __init__(self, storage):
        self.storage = storage

    def persist(self, write):
        self.storage.save(write)
        write.finish()

    def channel(self, to):
        return len

    def apply(self, entries):
        pass


WRAPPERS = {
    "plain": lambda node: node,
    "proxy": ReleasedProxy,
    "aio": lambda node: aio.Node(node.config, node),
    "driven": lambda node: ReadyLoop().add(node, None, Saving(node.storage)),
}


@pytest.fixture
def storage():
    with SqliteStorage(":memory:") as storage:
        yield storage


def run(main):
    asyncio.run(asyncio.wait_for(main(), SECONDS))


def transport(node, **options):
    return Transport(node, group="g", listen="127.0.0.1:0", **options)


def settle(node):
    while node.has_ready():
        ready = node.ready()
        node.storage.save(ready)
        for entry in ready.committed_entries:
            if entry.type is not EntryType.EntryNormal:
                node.apply_conf_change(decode_change(entry))
        node.advance()


def lead(node):
    if node.storage.last_index() == 0:
        node.bootstrap([Peer(1)])
    settle(node)
    node.campaign()
    settle(node)
    return node


def assert_replays(directory):
    assert {str(Player(read_segment(file)).play()) for file in directory.glob("*.rec")} == {"None"}


def test_io_package_accesses_no_private_attributes_of_other_objects():
    for path in Path(pyraft.io.__file__).parent.glob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            match node:
                case ast.Attribute(owner, name) | ast.Call(
                    ast.Name("getattr" | "setattr"), [owner, ast.Constant(name), *_]
                ) if name.startswith("_") and not name.endswith("__"):
                    assert ast.unparse(owner) in ("self", "cls", "super()"), f"{path.name}:{node.lineno}"


@pytest.mark.parametrize("kind", WRAPPERS)
def test_recording_replays_after_a_restart_with_a_lowered_entry_size_limit(storage, tmp_path, kind):
    first = lead(RawNode(Config(id=1, storage=storage)))
    first.propose(b"not yet committed")
    storage.save(first.ready())
    node = RecordingNode(Config(id=1, storage=storage, max_entry_size=0), tmp_path, segment_bytes=1024)

    async def main():
        wrapped = WRAPPERS[kind](node)
        async with transport(wrapped, limits=SMALL):
            lead(node)
            storage.make_snapshot(wrapped, b"state")
            for _ in range(2):  # each fills a segment
                with pytest.raises(ProposalDroppedError):
                    node.propose(bytes(3 << 20))
        node.propose(bytes(3 << 20))

    with closing(node):
        run(main)
        assert not node.stopped
    assert_replays(tmp_path)


@pytest.mark.parametrize("kind", WRAPPERS)
def test_sending_a_vote_response_of_a_recording_node_before_saving_raises_misuse_error(storage, tmp_path, kind):
    async def main():
        async with transport(WRAPPERS[kind](node)) as net:
            node.step(VOTE)
            with pytest.raises(MisuseError, match="before send"):
                net.send(node.ready().messages)

    with closing(RecordingNode(Config(id=1, storage=storage), tmp_path)) as node:
        run(main)


@pytest.mark.parametrize(("size", "error"), [(0, ValueError), (2**63, ValueError), (None, TypeError)])
def test_invalid_max_entry_size_is_refused(size, error):
    node = RawNode(Config(id=1, storage=MemoryStorage(), max_entry_size=5))
    with pytest.raises(error):
        node.max_entry_size = size
    assert node.max_entry_size == 5


@pytest.mark.parametrize("end", ["snapshot", "removal", "assignment"])
def test_wants_snapshot_is_cleared_by_a_snapshot_by_removing_the_learner_that_needs_one_or_by_assignment(
    storage, tmp_path, end
):
    with closing(lead(RecordingNode(Config(id=1, storage=storage), tmp_path))) as node:
        loop = ReadyLoop()
        driven = loop.add(node, None, Saving(storage))
        storage.make_snapshot(driven, b"")
        node.propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddLearnerNode, 2))
        loop.run()
        status = node.status()
        index = status.progress[2].next - 1
        node.step(Message(MessageType.MsgAppResp, 1, 2, status.term, index=index, reject=True))
        loop.run()
        assert driven.wants_snapshot
        if end == "snapshot":
            storage.make_snapshot(driven, b"")
        elif end == "removal":
            node.propose_conf_change(ConfChange(ConfChangeType.ConfChangeRemoveNode, 2))
            loop.run()
        else:
            driven.wants_snapshot = False
        assert not driven.wants_snapshot
        driven.wants_snapshot = True
        assert driven.wants_snapshot
        loop.tick()
    assert_replays(tmp_path)


def test_burst_of_forwarded_proposals_is_batched_into_few_readies(storage):
    async def main():
        raw = lead(RawNode(Config(id=1, storage=storage)))
        node = aio.Node(raw.config, raw)
        follower = RawNode(Config(id=2, storage=MemoryStorage()))
        async with transport(node) as net, transport(follower, peers={1: net.address}) as other:
            other.send([Message(MessageType.MsgProp, 1, 2, entries=[Entry(data=b"x")])] * 200)
            sizes = []
            while sum(sizes) < 200:
                ready = await node.ready()
                storage.save(ready)
                sizes.append(len(ready.entries))
                node.advance()
            assert len(sizes) < 50

    run(main)


@pytest.mark.parametrize("turns", range(8))
@pytest.mark.parametrize("kind", ["plain", "aio"])
def test_transport_close_at_any_moment_ends_the_ready_loop_and_loses_no_ready(storage, kind, turns):
    raw = RawNode(Config(id=1, storage=storage))
    raw.step(VOTE)
    node = WRAPPERS[kind](raw)
    events = []

    async def drive(net):
        async for ready in net.readies(tick_seconds=10 * SECONDS):
            events.append("ready")
            await asyncio.sleep(0)  # as for a save in a thread
            storage.save(ready)
            net.send(ready.messages)
            node.advance()

    async def main():
        async with transport(node) as net:
            driving = asyncio.create_task(drive(net))
            for _ in range(turns):
                await asyncio.sleep(0)
        events.append("closed")
        await driving

    run(main)
    assert events[-1] == "closed"
    settle(raw)
    assert storage.initial_state()[0].vote == 2


@pytest.mark.parametrize("is_saving", [False, True])
def test_closing_the_transport_ends_a_loop_that_waits_on_it(storage, is_saving):
    async def main():
        loop, duties, writes = ReadyLoop(), Saving(storage), []
        duties.persist = writes.append
        duties.channel = lambda to: net.send
        driven = loop.add(RawNode(Config(id=1, storage=storage)), None, duties)
        closed = asyncio.Event()

        async def drive():
            while await net.wait():
                loop.run()
                if is_saving:
                    await closed.wait()
                    await asyncio.to_thread(storage.save, writes[0])
                    writes[0].finish()
                    loop.run()

        async with transport(driven) as net:
            driving = asyncio.create_task(drive())
            driven.receive([VOTE])
            net.wake()
            await until(lambda: writes)
        closed.set()
        await driving
        assert driven.sent == is_saving
        with pytest.raises(MisuseError, match="returns False"):
            await net.wait()

    run(main)


@pytest.mark.parametrize("turns", range(1, 6))
def test_closing_a_starting_transport_ends_its_ready_iterator_and_restores_the_nodes_max_entry_size(storage, turns):
    async def main():
        node = RawNode(Config(id=1, storage=storage))
        net = transport(node, limits=SMALL)
        starting = asyncio.create_task(net.start())
        for _ in range(turns):
            await asyncio.sleep(0)
        await net.close()
        await starting
        assert [ready async for ready in net.readies()] == []
        assert node.max_entry_size == node.config.max_entry_size
        async with transport(node, limits=SMALL):
            await net.close()
            assert node.max_entry_size < node.config.max_entry_size

    run(main)


def test_concurrent_node_stop_and_transport_close_end_readies_without_error(storage):
    async def main():
        node = aio.join_node(Config(id=1, storage=storage))
        async with transport(node) as net:
            results = await asyncio.gather(anext(net.readies(), "ended"), node.stop(), net.close())
        assert results[0] == "ended"

    run(main)
