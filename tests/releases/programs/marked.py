"""Leaves or meets the marks of a data directory: `marked.py SCENARIO FOLDER ARGUMENT...` prints what it sees."""

import asyncio
import os
import sys
from contextlib import AsyncExitStack
from pathlib import Path

from examples.large_state import Words
from pyraft.host import Group, GroupOptions, Host, HostOptions, NotServedError, SqliteStateMachine, backup
from pyraft.service import Service, Settings
from pyraft.util import native

SCENARIO, FOLDER, *ARGUMENTS = sys.argv[1], Path(sys.argv[2]), *sys.argv[3:]


async def until(condition):
    while not condition():
        await asyncio.sleep(0.02)


def open_alone():
    place = {"listen": "127.0.0.1:0", "data_dir": FOLDER / "data", "tick_seconds": 0.02}
    return Host.open(HostOptions(cluster="c", node=1, founders={1: "127.0.0.1:1"}, **place))


async def join(mode, first, second):
    """With `interrupted`, node 2 compacts its log as a learner, and stops before its promotion."""
    change = Group.change

    async def without_promotion(group, **how):
        if "add" in how:
            raise NotServedError("interrupted", may_still_happen=False)
        return await change(group, **how)

    if mode == "interrupted":
        Group.change = without_promotion
    common = {"tick_seconds": 0.02, "group": GroupOptions(catch_up_entries=1)}
    founder = Service(settings=Settings(node=1, data_dir=FOLDER / "1", listen=first, **common))
    joiner = Service(settings=Settings(node=2, data_dir=FOLDER / "2", listen=second, join=[first], **common))
    async with founder, joiner:
        group = joiner.node.group
        await until(lambda: 2 in (group.members.ids if mode == "interrupted" else group.members.voters))
        for number in range(5):
            await joiner.kv.set(f"{mode}-{number}", number)
        await group.snapshot()
        print(sorted(group.members.voters), len(await joiner.kv.items()))


class Sum:
    def __init__(self, factor):
        self.factor, self.total = factor, 0

    def apply(self, requests):
        self.total += self.factor * sum(int(request.data) for request in requests)
        return [b""] * len(requests)

    def capture(self):
        return lambda total=self.total: b"%d" % total

    def install(self, data):
        self.total = int(data)

    def digest(self):
        return b"%d" % self.total


async def add(factor):
    async with await open_alone() as host:
        await (await host.open_group("sum", machine := Sum(int(factor)))).propose(b"5")
    print(machine.total)


class Seeded(SqliteStateMachine):
    schema = """
        CREATE TABLE IF NOT EXISTS roles (name TEXT);
        INSERT INTO roles VALUES ('admin'), ('guest');
        CREATE TABLE IF NOT EXISTS settings (name TEXT PRIMARY KEY, value);
        INSERT OR IGNORE INTO settings VALUES ('limit', 1), ('trial', 1);
    """

    def apply_request(self, connection, request):
        connection.execute(request.data.decode())
        return b""


async def seeds(*statements):
    machine = Seeded(FOLDER / "state")
    async with await open_alone() as host:
        group = await host.open_group("sql", machine)
        for statement in statements:
            await group.propose(statement.encode())
        await group.read()
        print(*(machine.connection.execute(f"SELECT * FROM {name}").fetchall() for name in ("roles", "settings")))
    machine.close()


async def back_up(last_rename):
    """Replace a backup set, and die before the rename to that name."""
    rename = native.rename
    async with await open_alone() as host:
        groups = [await host.open_group(name, Words()) for name in ("a", "b")]
        for word in b"old", b"new":
            for group in groups:
                await group.propose(word)
            await backup.save_all(host, FOLDER / "set")
            native.rename = lambda old, new: os._exit(9) if new == FOLDER / "set" / last_rename else rename(old, new)


async def words():
    async with await open_alone() as host:
        for name in "a", "b":
            await (await host.open_group(name, machine := Words())).read()
            print(*sorted(map(bytes.decode, machine.counts)))


async def meet(*addresses):
    """Run the recovered node 1 until nodes 2 and 3 have heard of it."""
    founders = dict(enumerate(addresses, 1))
    async with AsyncExitStack() as stack:
        groups = []
        for id in founders:
            options = HostOptions(cluster="c", node=id, founders=founders, data_dir=FOLDER / str(id))
            groups.append(
                await (await stack.enter_async_context(await Host.open(options))).open_group("words", Words())
            )
        await groups[0].propose(b"recovered")
        await until(lambda: all("has recovered" in group.why_unfit() or group.is_removed for group in groups[1:]))
        await asyncio.sleep(0)  # 0.19 hands a mark to its log in the next turn of the loop, unless it closes first


asyncio.run(asyncio.wait_for(globals()[SCENARIO](*ARGUMENTS), 100))
