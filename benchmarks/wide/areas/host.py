"""The host on one node: its requests by each way, its state machines, and the commands for its data."""

from __future__ import annotations

import asyncio
import logging
import shutil
import sqlite3
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import closing
from functools import cache, partial
from importlib.util import find_spec
from pathlib import Path

from benchmarks.wide.hosts import LONE_PROPOSAL, Values, alone
from benchmarks.wide.use import VALUE, Baseline, Load, Stopwatch, Use, expect, new_folder, process
from pyraft.host import (
    BlockingHost,
    Client,
    Group,
    GroupOptions,
    Host,
    HostOptions,
    NotServedError,
    Request,
    SqliteStateMachine,
    serve_clients,
)
from pyraft.processes import LOOPBACK, free_ports

Calls = Callable[[Group, int], Awaitable[object]]


class _Rows(SqliteStateMachine):
    schema = "CREATE TABLE IF NOT EXISTS requests (data BLOB)"

    def apply_request(self, connection: sqlite3.Connection, request: Request) -> bytes:
        connection.execute("INSERT INTO requests VALUES (?)", (request.data,))
        return b""


async def _on_group(calls: Calls, count: int, before: int = 0, log: str = "") -> float:
    async with await Host.open(alone(log=log)) as host:
        group = await host.open_group("values", Values())
        await _all(group, before * count or 1)
        watch = Stopwatch()
        await calls(group, count)
        return watch.per(count)


def _tasks(group: Group, count: int) -> Awaitable[object]:
    return asyncio.gather(*(group.propose(VALUE) for _ in range(count)))


async def _all(group: Group, count: int) -> None:
    for first in range(0, count, 1000):
        await group.propose_all([VALUE] * min(1000, count - first))


async def _overload(group: Group, count: int) -> None:
    async def is_served() -> bool:
        try:
            await group.propose(VALUE)
        except NotServedError:  # Dropped, as by a server: the collector walks every traceback that is kept.
            return False
        return True

    expect(set(await asyncio.gather(*(is_served() for _ in range(count)))), {True, False})


def _reads(group: Group, count: int) -> Awaitable[object]:
    return asyncio.gather(*(group.read() for _ in range(count)))


async def _by_client(group: Group, count: int) -> None:
    address = f"{LOOPBACK}:{free_ports(1)[0]}"
    async with await serve_clients(group, address), Client([address]) as client:
        await asyncio.gather(*(client.propose(VALUE) for _ in range(count)))


async def _in_sqlite(count: int) -> float:
    with closing(_Rows(new_folder() / "state")) as machine:
        async with await Host.open(alone()) as host:
            group = await host.open_group("rows", machine)
            await group.read()
            watch = Stopwatch()
            await _all(group, count)
            return watch.per(count)


async def _sqlite_joins(count: int) -> float:
    first, second = (f"{LOOPBACK}:{port}" for port in free_ports(2))
    joining = HostOptions(cluster="wide", node=2, join=[first], listen=second, data_dir=new_folder() / "data")
    with closing(_Rows(new_folder() / "state")) as old, closing(_Rows(new_folder() / "state")) as new:
        async with await Host.open(alone(address=first)) as host, await Host.open(joining) as other:
            group = await host.open_group("rows", old, options=GroupOptions(catch_up_entries=1))
            await _all(group, count)
            await group.snapshot()
            watch = Stopwatch()
            await asyncio.gather(other.open_group("rows", new), group.change(add={2: second}))
            return watch.per(count)


async def _groups(count: int) -> float:
    async with await Host.open(alone()) as host:
        watch = Stopwatch()
        groups = await asyncio.gather(*(host.open_group(f"group {number}", Values()) for number in range(count)))
        await asyncio.gather(*(group.propose(VALUE) for group in groups))
        return watch.per(count)


def _from_thread(count: int) -> float:
    with BlockingHost(alone()) as host:
        group = host.open_group("values", Values())
        group.propose(VALUE).result()
        watch = Stopwatch()
        for _ in range(count):
            group.propose(VALUE).result()
        return watch.per(count)


@cache
def _stored(count: int, log: str) -> Path:
    """Return a folder with the `data` of a stopped node that has so many requests, and its `backup`."""

    async def store(folder: Path) -> Path:
        async with await Host.open(alone(folder, log=log)) as host:
            group = await host.open_group("values", Values())
            await _all(group, count)
            (folder / "backup").write_bytes(b"".join([piece async for piece in group.backup()]))
        return folder

    return asyncio.run(store(new_folder()))


def _restart(log: str, count: int) -> float:
    return asyncio.run(_reopen(_stored(count, log), count))


async def _reopen(folder: Path, count: int) -> float:
    watch = Stopwatch()
    async with await Host.open(alone(folder)) as host:
        await (await host.open_group("values", machine := Values())).read()
        expect(len(machine.values), count)
        return watch.per(count)


def _command(words: str, count: int) -> float:
    folder = shutil.copytree(_stored(count, ""), new_folder() / "copy")
    return process("-m", "pyraft", *(word.format(folder) for word in words.split()))(1) / count


def _load(work: Callable[[int], Coroutine[None, None, float]]) -> Load:
    return lambda size: asyncio.run(work(size))


def uses() -> Iterator[Use]:
    """Yield the calls, and then the commands."""
    logging.getLogger("pyraft.host").setLevel(logging.ERROR)  # It warns of the overload, and of the node that joins.
    for name, item, size, load in (
        ("tasks that propose", "request", 400, _load(partial(_on_group, _tasks))),
        ("propose_all", "request", 2000, _load(partial(_on_group, _all))),
        ("more tasks than it accepts", "request", 5000, _load(partial(_on_group, _overload))),
        ("tasks that read", "read", 400, _load(partial(_on_group, _reads))),
        ("Client", "request", 400, _load(partial(_on_group, _by_client))),
        ("BlockingHost", "request", 20, _from_thread),
        ("SqliteStateMachine", "request", 1000, _load(_in_sqlite)),
        ("a SqliteStateMachine joins", "request", 2000, _load(_sqlite_joins)),
        ("a snapshot", "request", 5000, _load(partial(_on_group, lambda group, _: group.snapshot(), before=1))),
        ("new groups", "group", 20, _load(_groups)),
        ("a restart", "request", 5000, partial(_restart, "")),
    ):
        yield Use(f"host: {name}", item, size, load, LONE_PROPOSAL)
    for log in ("sqlite", "rocksdb") if find_spec("rocksdict") else ("sqlite",):
        writing = _load(partial(_on_group, _tasks, log=log))
        yield Use(f"host on {log}: tasks that propose", "request", 400, writing, LONE_PROPOSAL)
        yield Use(f"host on {log}: a restart", "request", 5000, partial(_restart, log), LONE_PROPOSAL)
    start = Baseline("import asyncio", lambda count: process("-c", "import asyncio")(1) / count)
    for words in (
        "show {}/data",
        "verify {}/backup",
        "restore {0}/backup {0}/new 1=127.0.0.1:1 --name new --node 1",
        "migrate-log {}/data --from segments --to sqlite",
    ):
        yield Use(f"pyraft {words.split()[0]}", "request", 5000, partial(_command, words), start)
