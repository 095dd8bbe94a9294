"""Correct programs to simulate: a hand-written dictionary, its variants, and one without `pyraft.io`."""

import asyncio
import json
import os
import struct
from contextlib import asynccontextmanager, closing, suppress
from functools import cache, reduce
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path

from code_blocks import patched

import raftpb
from pyraft import (
    Config,
    Duties,
    MemoryStorage,
    Peer,
    RaftError,
    RawNode,
    ReadyLoop,
    SnapshotStatus,
    StepError,
)
from pyraft.io import SqliteStorage, Transport
from raftpb import decode_message, encode_message
from rafttest.linearizability import Get, KeyValue, Put
from rafttest.loop_sim import Program


@cache
def load_hand_written(uses_aio=False):
    """Return hand_written_node.py as a module, as it is or with the changes for `pyraft.aio`."""
    path = Path(__file__).with_name("hand_written_node.py")
    diffs = [path.with_name("hand_written_node_for_aio.txt").read_text()] if uses_aio else []
    module = module_from_spec(spec_from_file_location("node", path))
    exec(compile(reduce(patched, diffs, path.read_text()), path, "exec"), vars(module))
    return module


HAND_WRITTEN = load_hand_written()


class RefusedError(Exception):
    """The hand-written server has answered with an error, or has hung up."""


class HandWrittenMain(Program):
    """The hand-written `main`, called through its port for clients."""

    errors = (OSError, RefusedError)
    model = KeyValue()
    module = HAND_WRITTEN

    def start(self, place):
        return self.module.main(place.id, place.is_first_start)

    def make_call(self, random, number):
        key = random.choice("ab")
        return random.choice([Get(key), Put(key, str(number))])

    async def execute(self, place, line):
        reader, writer = await asyncio.open_connection("localhost", 8100 + place.id)
        with closing(writer):
            writer.write(f"{line}\n".encode())
            answer = (await reader.readline()).decode()
        if not answer.startswith("ok"):
            raise RefusedError(answer)
        return answer.removeprefix("ok").strip() or None

    def has_no_effect(self, error):
        return isinstance(error, ConnectionRefusedError) or "ProposalDroppedError" in repr(error)

    async def call(self, node, call):
        return await self.execute(node, f"get {call.key}" if isinstance(call, Get) else f"set {call.key} {call.value}")

    async def add_member(self, node, id, address):
        await self.execute(node, f"add {id}")

    async def remove_member(self, node, id):
        await self.execute(node, f"remove {id}")


class HandWritten(HandWrittenMain):
    """The hand-written `Replica`, whose state the simulator can then compare."""

    errors = (RaftError, TimeoutError)
    replica = HAND_WRITTEN.Replica

    @asynccontextmanager
    async def start(self, place):
        with SqliteStorage("node.db", create=place.is_first_start) as storage:
            node = self.create_node(place, storage)
            async with self.transport(node) as transport, running(self.replica(node, storage, transport)) as replica:
                yield replica

    def create_node(self, place, storage):
        return self.module.create_node(place.id, storage)

    def transport(self, node):
        return Transport(node, group="demo", peers=HAND_WRITTEN.ADDRESSES)

    async def execute(self, replica, line):
        return (await self.module.execute(replica, line.split())).removeprefix("ok").strip() or None

    def state(self, replica):
        return replica.state


@asynccontextmanager
async def running(replica):
    async with asyncio.TaskGroup() as tasks:
        loop = tasks.create_task(replica.run())
        yield replica
        loop.cancel()


def doing(action):
    """Return the hand-written program, whose nodes call `action` when they have started."""

    class Doing(HandWritten):
        @asynccontextmanager
        async def start(self, place):
            async with super().start(place) as replica:
                if asyncio.iscoroutine(result := action()):
                    await result
                yield replica

    return Doing()


def with_replica(**methods):
    """Return the hand-written program with other methods in its Replica."""
    return type("Changed", (HandWritten,), {"replica": type("Replica", (HAND_WRITTEN.Replica,), methods)})()


class HandWrittenAio(HandWritten):
    module = load_hand_written(uses_aio=True)
    replica = module.Replica


class Joint(HandWritten):
    """Each change of members enters a joint configuration, in which the group stays until the next change."""

    async def add_member(self, replica, id, address):
        await self.change(replica, raftpb.ConfChangeType.ConfChangeAddNode, id)

    async def remove_member(self, replica, id):
        await self.change(replica, raftpb.ConfChangeType.ConfChangeRemoveNode, id)

    async def change(self, replica, kind, id):
        if replica.node.status().config.voters_outgoing:
            async with HAND_WRITTEN.request(replica) as tag:
                replica.node.propose_conf_change(raftpb.ConfChangeV2(context=tag.encode()))
        explicit = raftpb.ConfChangeTransition.ConfChangeTransitionJointExplicit
        async with HAND_WRITTEN.request(replica) as tag:
            changes = [raftpb.ConfChangeSingle(kind, id)]
            replica.node.propose_conf_change(raftpb.ConfChangeV2(changes, explicit, tag.encode()))


class DrivenReplica(HAND_WRITTEN.Replica, Duties):
    """A ReadyLoop with asynchronous writes, which a thread saves in order."""

    def __init__(self, node, storage):
        super().__init__(node, storage, None)
        self.writes = asyncio.Queue()
        self.loop = ReadyLoop()
        self.driven = self.loop.add(node, None, self)

    async def run(self):
        self.restore(self.storage.snapshot())
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.save_writes())
            tasks.create_task(self.tick())
            while await self.transport.wait():
                self.loop.run()
                if self.storage.needs_snapshot(self.driven):
                    self.storage.make_snapshot(self.driven, json.dumps(self.state).encode())

    async def tick(self):
        while True:
            await asyncio.sleep(0.1)
            self.loop.tick()
            self.transport.wake()

    async def save_writes(self):
        while True:
            write = await self.writes.get()
            await asyncio.to_thread(self.storage.save, write)
            write.finish()
            self.transport.wake()

    def persist(self, write):
        self.writes.put_nowait(write)

    def channel(self, to):
        return self.transport.send

    def send_snapshot(self, message):
        self.transport.send([message])

    def apply(self, entries):
        for entry in entries:
            self.apply_entry(entry)

    def apply_change(self, entry, conf_state, error):
        self.acknowledge(HAND_WRITTEN.decode_change(entry).context.decode())


class AsyncWrites(HandWritten):
    @asynccontextmanager
    async def start(self, place):
        with SqliteStorage("node.db", create=place.is_first_start) as storage:
            node = RawNode(Config(id=place.id, storage=storage, async_storage_writes=True))
            if place.is_first_start and not place.joins:
                node.bootstrap([Peer(id) for id in place.peers])
            replica = DrivenReplica(node, storage)
            async with self.transport(replica.driven) as replica.transport, running(replica):
                yield replica


class LogFile:
    """A MemoryStorage, and a file with a line for each write. A power loss can tear the last line."""

    def __init__(self):
        self.memory = MemoryStorage()
        for line in self.load():
            self.replay(json.loads(line))

    def load(self):
        with open("log", "a+b") as file:
            file.seek(0)
            lines = file.read().split(b"\n")
            self.cut_tail(file, len(lines.pop()))
            self.sync(file)
        return lines

    def cut_tail(self, file, size):
        file.truncate(file.tell() - size)

    def sync(self, file):
        os.fsync(file)

    def store(self, line):
        with open("log", "ab") as file:
            file.write(line + b"\n")
            file.flush()
            self.sync(file)

    def replay(self, record):
        snapshot, own_snapshot, hard_state, *entries = (bytes.fromhex(text) for text in record)
        if snapshot:
            self.memory.apply_snapshot(raftpb.decode_snapshot(snapshot))
        self.memory.append([raftpb.decode_entry(entry) for entry in entries])
        if hard_state:
            self.memory.set_hard_state(raftpb.decode_hard_state(hard_state))
        if own_snapshot:
            made = raftpb.decode_snapshot(own_snapshot)
            self.memory.create_snapshot(made.metadata.index, made.metadata.conf_state, made.data)
            self.memory.compact(made.metadata.index)

    def write(self, *parts):
        self.replay(record := [part.hex() for part in parts])
        self.store(json.dumps(record).encode())

    def save(self, ready):
        snapshot = b"" if ready.snapshot is None else raftpb.encode_snapshot(ready.snapshot)
        hard_state = b"" if ready.hard_state is None else raftpb.encode_hard_state(ready.hard_state)
        if snapshot or hard_state or ready.entries:
            self.write(snapshot, b"", hard_state, *map(raftpb.encode_entry, ready.entries))

    def snapshot(self):
        return self.memory.snapshot()

    def needs_snapshot(self, node, every):
        index, conf_state = node.applied_state()
        last = self.snapshot().metadata
        return index > last.index and (index >= last.index + every or conf_state != last.conf_state)

    def make_snapshot(self, node, data, keep):
        index, conf_state = node.applied_state()
        self.write(b"", raftpb.encode_snapshot(raftpb.Snapshot(data, raftpb.SnapshotMetadata(conf_state, index))), b"")


class Streams:
    """A transport on asyncio's streams. It only writes to the connections that it opens."""

    def __init__(self, node, log):
        self.node = node
        self.log = log
        self.woken = asyncio.Event()
        self.wake = self.woken.set
        self.queues = {}

    async def receive(self, reader, writer):
        with closing(writer):
            while True:  # It ends with an IncompleteReadError, which asyncio only logs.
                (size,) = struct.unpack("!I", await reader.readexactly(4))
                with suppress(StepError):
                    self.node.step(decode_message(await reader.readexactly(size)))
                self.wake()

    async def keep_sending(self, to, queue):
        while True:
            with suppress(OSError):
                _, writer = await asyncio.wait_for(asyncio.open_connection("127.0.0.1", 7100 + to), 1)
                with closing(writer):
                    while True:
                        data = encode_message(await queue.get())
                        writer.write(struct.pack("!I", len(data)) + data)
                        await asyncio.wait_for(writer.drain(), 1)
            while not queue.empty():
                queue.get_nowait()
            await asyncio.sleep(0.2)

    async def save_and_send(self, ready):
        self.log.save(ready)
        self.send(ready.messages)

    def send(self, messages):
        for m in messages:
            if m.to not in self.queues:
                self.queues[m.to] = asyncio.Queue()
                self.tasks.create_task(self.keep_sending(m.to, self.queues[m.to]))
            self.queues[m.to].put_nowait(m)
            if m.snapshot is not None:
                self.report_snapshot(m)

    def report_snapshot(self, m):
        self.node.report_snapshot(m.to, SnapshotStatus.SnapshotFinish)

    async def readies(self, tick_seconds):
        now = asyncio.get_running_loop().time
        due = now()
        while True:
            if now() >= due:
                due = now() + tick_seconds
                self.node.tick()
            while self.node.has_ready():
                yield self.node.ready()
            self.woken.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout_at(due):
                    await self.woken.wait()


class OwnIo(HandWritten):
    """The hand-written loop with a transport and a log file of its own."""

    log_class, transport_class = LogFile, Streams

    @asynccontextmanager
    async def start(self, place):
        log = self.log_class()
        node = self.create_node(place, log.memory)
        transport = self.transport_class(node, log)
        server = await asyncio.start_server(transport.receive, "0.0.0.0", 7100 + place.id)
        with suppress(asyncio.CancelledError):
            async with server, asyncio.TaskGroup() as transport.tasks:
                async with running(self.replica(node, log, transport)) as replica:
                    yield replica
                asyncio.current_task().cancel()
