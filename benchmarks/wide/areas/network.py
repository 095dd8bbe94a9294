"""An own loop on `pyraft.io`: three nodes in one process, beside the same bytes over asyncio's streams."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import Any

from msgspec import msgpack

from benchmarks.wide.use import VALUE, Baseline, Load, Stopwatch, Use, expect, new_folder
from pyraft import NO_LIMIT, Config, RawNode
from pyraft.io import Requests, Secret, SqliteStorage, Transport
from pyraft.processes import LOOPBACK, free_ports

Call = Callable[["_Node"], Awaitable[object]]


class _Node:
    """Counts commands. Its snapshot is whatever the benchmark says."""

    def __init__(self, id: int, peers: dict[int, str], secret: Secret | None) -> None:
        self.storage = SqliteStorage(new_folder() / "log", create=True)
        self.raft = RawNode(Config(id=id, storage=self.storage, election_tick=50))
        self.raft.bootstrap(Requests.initial_members(peers))
        self.transport = Transport(self.raft, group="wide", peers=peers, tls=secret)
        self.restored = asyncio.Event()

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        async with self.transport, asyncio.TaskGroup() as tasks:
            self.requests = Requests(self.transport, encode=msgpack.encode, decode=msgpack.decode, timeout=60)
            tasks.create_task(self._drive())
            yield
            await self.transport.close()
        self.storage.close()

    async def _drive(self) -> None:
        async for ready in self.transport.readies(0.1):
            await self.transport.save_and_send(ready, defer_commit=True)
            if ready.snapshot is not None:
                self.requests.restore_members(msgpack.decode(ready.snapshot.data)[0])
                self.restored.set()
            for entry in ready.committed_entries:
                self.requests.apply(entry, _lengths)
            self.raft.advance()
            self.requests.advanced(ready)


def _lengths(commands: Sequence[bytes]) -> list[int]:
    return list(map(len, commands))


@asynccontextmanager
async def _group(*, has_secret: bool = False, running: int = 3) -> AsyncIterator[list[_Node]]:
    """Yield three nodes, of which the first leads."""
    peers = {id: f"{LOOPBACK}:{port}" for id, port in enumerate(free_ports(3), 1)}
    secret = Secret(Secret.generate()) if has_secret else None
    nodes = [_Node(id, peers, secret) for id in peers]
    async with AsyncExitStack() as stack:
        for node in nodes[:running]:
            await stack.enter_async_context(node.running())
        while not nodes[running - 1].raft.basic_status().soft_state.leader:
            await asyncio.sleep(0.03)
            nodes[0].raft.campaign()
            nodes[0].transport.wake()
            await asyncio.sleep(0.03)
        await nodes[running - 1].requests.write(VALUE)
        yield nodes


async def _in_turn(call: Call, count: int, at: int = 0, has_secret: bool = False) -> float:
    async with _group(has_secret=has_secret) as nodes:
        watch = Stopwatch()
        for _ in range(count):
            await call(nodes[at])
        return watch.per(count)


async def _at_once(call: Call, count: int, at: int = 0) -> float:
    async with _group() as nodes:
        watch = Stopwatch()
        await asyncio.gather(*(call(nodes[at]) for _ in range(count)))
        return watch.per(count)


async def _snapshot(kib: int) -> float:
    async with _group(running=2) as (leader, _, late):
        state = msgpack.encode((leader.requests.export_members(), VALUE * 8 * kib))
        status = leader.raft.status()
        leader.storage.keep_snapshot(status.applied, status.config.conf_state(), state)
        watch = Stopwatch()
        async with late.running():
            await late.restored.wait()
            return watch.per(kib)


async def _hand_over(count: int) -> float:
    async with _group() as (leader, follower, _):
        watch = Stopwatch()
        writes = [follower.requests.submit(VALUE, repeatable=True) for _ in range(count)]
        await asyncio.gather(leader.requests.hand_over(), *writes)
        expect(leader.raft.basic_status().soft_state.leader != 1, True)
        return watch.per(count)


async def _removal(_size: int) -> float:
    async with _group() as (leader, *_):
        watch = Stopwatch()
        await leader.requests.remove_member(3)
        expect(tuple(leader.raft.status().config.conf_state().voters), (1, 2))
        return watch.per(1)


async def _recovery(count: int) -> float:
    async with _group() as (survivor, *_):
        await asyncio.gather(*(_write(VALUE, survivor) for _ in range(count)))
        watch = Stopwatch()
        entries = survivor.storage.entries(1, survivor.storage.last_index() + 1, NO_LIMIT)
        state = [command for entry in entries for command in Requests.commands(entry, msgpack.decode)]
        expect(len(state), 1 + count)
        with SqliteStorage(new_folder() / "log", create=True) as new:
            Requests.seed(new, 4, f"{LOOPBACK}:1", lambda members: msgpack.encode((members, state)))
        return watch.per(count)


async def _streams(data: bytes, times: int, items: int) -> float:
    """Send `data` so many `times`, each time to two receivers that acknowledge it."""

    async def acknowledge(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        for _ in range(times):
            await reader.readexactly(len(data))
            writer.write(b".")
        writer.close()

    async with await asyncio.start_server(acknowledge, LOOPBACK) as server:
        links = [await asyncio.open_connection(*server.sockets[0].getsockname()) for _ in range(2)]
        watch = Stopwatch()
        for _ in range(times):
            for _reader, writer in links:
                writer.write(data)
            expect([await reader.read(1) for reader, _writer in links], [b".", b"."])
        seconds = watch.per(items)
        for _reader, writer in links:
            writer.close()
    return seconds


def _load(work: Callable[..., Any], *first: object, **named: object) -> Load:
    return lambda size: float(asyncio.run(work(*first, size, **named)))


def _write(data: bytes, node: _Node) -> Awaitable[object]:
    return node.requests.write(data)


def _read(node: _Node) -> Awaitable[object]:
    return node.requests.read()


def uses() -> Iterator[Use]:
    """Yield writes and reads, alone and in bursts, a change of members, and a snapshot."""
    logging.getLogger("pyraft.io").setLevel(logging.ERROR)  # It warns of the node that starts late.
    mib = VALUE * 8000
    small, large = partial(_write, VALUE), partial(_write, mib)
    few = Baseline("asyncio's streams", lambda _: asyncio.run(_streams(VALUE, 300, 300)))
    many = Baseline("asyncio's streams", lambda count: asyncio.run(_streams(mib, count, count)))
    for name, item, size, load, baseline in (
        ("a lone write", "write", 30, _load(_in_turn, small), few),
        ("a lone write with a Secret", "write", 30, _load(_in_turn, small, has_secret=True), few),
        ("a lone write at a follower", "write", 30, _load(_in_turn, small, at=1), few),
        ("a lone read", "read", 30, _load(_in_turn, _read), few),
        ("a burst at the leader", "write", 1000, _load(_at_once, small), few),
        ("a burst at a follower", "write", 1000, _load(_at_once, small, at=1), few),
        ("a burst of reads at the leader", "read", 1000, _load(_at_once, _read), few),
        ("a burst of reads at a follower", "read", 1000, _load(_at_once, _read, at=1), few),
        ("a burst during a change of leader", "write", 1000, _load(_hand_over), few),
        ("a recovery from a survivor's log", "write", 1000, _load(_recovery), few),
        ("writes of 1 MB", "write", 3, _load(_in_turn, large), many),
        ("writes of 1 MB with a Secret", "write", 3, _load(_in_turn, large, has_secret=True), many),
        ("a burst of writes of 1 MB", "write", 3, _load(_at_once, large), many),
    ):
        yield Use(f"pyraft.io: {name}", item, size, load, baseline)
    yield Use("pyraft.io: remove a voter", "call", 1, _load(_removal), few, grows=False)
    whole = Baseline("asyncio's streams", lambda kib: asyncio.run(_streams(VALUE * 8 * kib, 1, 2 * kib)))
    yield Use("pyraft.io: a snapshot for a late node", "KiB", 4000, _load(_snapshot), whole)
