"""Runs the recipes for services and their operators through the faults that they must survive.

A test takes the printed code where there is some. Where a recipe is prose, a wrong variant shows that the fault bites.
"""

import ast
import asyncio
import inspect
import re
import sqlite3
import ssl
import time
from contextlib import closing, suppress
from dataclasses import make_dataclass
from itertools import permutations, product

import pytest
import trustme
from certificates import files
from code_blocks import ROOT, blocks_in, code_of

from pyraft.host import Host, HostOptions
from pyraft.host.backup import restore, save
from pyraft.service import Held, LockLostError, Node, Service, Table, Transaction
from rafttest.service import run, start_cluster

pytestmark = pytest.mark.slow


def function_in(code, name):
    """Return the syntax tree of one function of a printed program."""
    [function] = (node for node in ast.parse(code).body if getattr(node, "name", "") == name)
    return function


def define(function, **names):
    """Return the function of a syntax tree, with these global names."""
    names |= {"Held": Held, "Node": Node, "Transaction": Transaction}
    exec(ast.unparse(function), names)
    return names[function.name]


# -- watches


@pytest.mark.parametrize("place", ["guide", "docstring"])
def test_task_that_follows_the_settings_catches_up_after_a_partition(place):
    if place == "guide":
        code = code_of("docs/service/clients.md", "shop.py")
    else:
        code = blocks_in(inspect.cleandoc(Service.while_running.__doc__.partition("Example:")[2]))[0].code
    app, heard = Service(), {}
    define(function_in(code, "follow_settings"), app=app, print=lambda *words: heard.update({app.node.id: str(words)}))

    async def main():
        nodes = await start_cluster(app, replay=False)
        leader, (far, _) = await nodes.leader(), await nodes.followers()
        await leader.kv.set("settings/colour", "green")
        await asyncio.sleep(1)
        nodes.partition([far])
        await leader.kv.set("settings/colour", "purple")
        await asyncio.sleep(30)
        nodes.heal()
        await asyncio.sleep(60)
        assert "purple" in heard[far.id]

    run(main())


def test_loop_that_follows_keys_takes_the_deletion_of_a_key_that_no_page_had():
    program = ast.parse(code_of("docs/service/keys.md", "follow.py"))
    [loop] = (node for node in ast.walk(program) if isinstance(node, ast.AsyncFor))
    follow = compile(ast.unparse(loop), "follow.py", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)

    async def main():
        node = (await start_cluster(Service(), size=1))[1]
        for name in "abc":
            await node.kv.set(f"settings/{name}", 1)
        settings = await node.kv.items("settings/", limit=1)
        await node.kv.delete("settings/c")
        settings.update(await node.kv.items("settings/", after=settings.last))
        await eval(follow, {"app": node, "settings": settings})
        assert settings == await node.kv.items("settings/")

    run(main())


# -- fences


@pytest.fixture
def database():
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.executescript("CREATE TABLE imports (id, rows, token); INSERT INTO imports VALUES (1, 0, 0)")
        yield connection


def fenced_statements():
    return code_of("docs/service/locks.md", "fence.sql").rstrip(";\n").split(";")


@pytest.mark.parametrize("order", sorted({*permutations(["old", "old", "new", "new"])}), ids=" ".join)
def test_fenced_update_counts_every_accepted_write_whenever_the_former_holder_wakes_up(order, database):
    read, write = fenced_statements()
    accepted = []

    def add(count, token):
        found = database.execute(read, {"id": 1, "token": token}).fetchall()
        yield
        if found and database.execute(write, {"id": 1, "token": token, "rows": found[0][0] + count}).rowcount:
            accepted.append(count)
        yield

    holders = {"old": add(100, token=1), "new": add(1, token=2)}
    for name in order:
        next(holders[name])
    assert 1 in accepted
    assert database.execute("SELECT rows FROM imports").fetchone() == (sum(accepted),)


def test_fenced_update_writes_nothing_for_a_holder_that_has_not_stored_its_token(database):
    assert database.execute(fenced_statements()[-1], {"id": 1, "token": 1, "rows": 5}).rowcount == 0


def test_write_to_a_key_through_a_table_is_rejected_once_a_paused_holder_has_lost_its_lock():
    """The key has not changed since the former holder read it, so `if_revision` would accept the write."""
    printed = function_in(code_of("docs/service/locks.md", "fence.py"), "save_progress")
    app, save_progress = Service(), define(printed, imported=Table("imported/", int))

    async def hold(held):
        with suppress(LockLostError):
            async with app.lock("import") as lock:
                held.set_result(lock)
                await asyncio.Event().wait()

    async def main():
        nodes = await start_cluster(app)
        first, second = await nodes.followers()
        await second.kv.set("imported/rows", 1)
        former, present = (asyncio.get_running_loop().create_future() for _ in range(2))
        holders = [asyncio.create_task(first.run(hold(former)))]
        await former
        first.pause()
        holders.append(asyncio.create_task(second.run(hold(present))))
        await present
        with pytest.raises(LockLostError):  # The former holder's request arrives late.
            await second.transact(save_progress, former.result(), 100)
        await second.transact(save_progress, present.result(), await second.kv.get("imported/rows") + 1)
        assert await second.kv.get("imported/rows") == 2
        first.resume()
        holders[1].cancel()
        await asyncio.wait(holders)

    run(main())


# -- models


def products_with(*fields):
    return Table("products/", make_dataclass("Product", [(name, str | None, None) for name in fields]), strict=True)


def printed_backfill(*, tests_for_none):
    """Return the transaction of backfill.py, which computes `slug` from `title`."""
    function = function_in(code_of("docs/service/changing-a-model.md", "backfill.py"), "fill_page")
    if not tests_for_none:
        [test] = (node for node in ast.walk(function) if isinstance(node, ast.If))
        test.test = ast.Constant(True)
    return define(function, products=products_with("title", "slug"), PAGE_SIZE=100)


def test_repeated_backfill_keeps_a_value_that_is_set():
    async def main():
        node = (await start_cluster(Service(), size=1))[1]
        await node.kv.set("products/tea", {"title": "Tea", "slug": "tea-4711"})
        await node.transact(printed_backfill(tests_for_none=True), None)
        assert (await node.kv.get("products/tea"))["slug"] == "tea-4711"

    run(main())


@pytest.mark.parametrize(
    ("steps", "loses_an_update"),
    [
        (["write both", "fill all", "read new", "remove old"], False),
        (["write both", "fill missing", "read new", "remove old"], True),
        (["write both", "fill all", "remove old"], True),
    ],
    ids=["the four steps", "a backfill that skips records", "no step that only reads the new field"],
)
def test_only_the_four_steps_replace_a_field_without_losing_an_update_of_a_running_version(steps, loses_an_update):
    """`slug` replaces `title`. In each rolling deploy, the new version appends a letter, and then the old one does."""

    def version(reads, *writes):
        products = products_with(*writes)

        async def append(tx):
            record = await tx.get(products, "tea")
            value = getattr(record, reads) + "x"
            for name in writes:
                setattr(record, name, value)
            tx.set(products, "tea", record)

        return append

    versions = {
        "write both": version("title", "title", "slug"),
        "read new": version("slug", "title", "slug"),
        "remove old": version("slug", "slug"),
    }

    async def main():
        node = (await start_cluster(Service(), size=1))[1]
        await node.kv.set("products/tea", {"title": ""})
        running, appended = version("title", "title"), ""
        for step in steps:
            if step in versions:
                await node.transact(versions[step])
                await node.transact(running)
                running, appended = versions[step], appended + "xx"
            else:
                await node.transact(printed_backfill(tests_for_none=step == "fill missing"), None)
        assert ((await node.kv.get("products/tea"))["slug"] != appended) == loses_an_update

    run(main())


# -- operations


class Counter:
    """Hands out the next number, which is at least the one in the request."""

    value = 0

    def apply(self, requests):
        replies = []
        for request in requests:
            self.value = max(self.value + 1, int(request.data))
            replies.append(b"%d" % self.value)
        return replies

    def capture(self):
        return lambda value=self.value: b"%d" % value

    def install(self, data):
        self.value = int(data)


def test_counter_that_jumps_as_printed_repeats_no_number_when_one_file_is_restored_twice(tmp_path):
    [jump] = re.findall(r"Propose a jump[^`]*`([^`]*)`", (ROOT / "docs/operating.md").read_text("utf-8"))
    founders, backup, numbers = {1: "127.0.0.1:0"}, tmp_path / "counter.backup", []

    async def serve(directory, *, is_restored):
        async with await Host.open(HostOptions(cluster="c", node=1, founders=founders, data_dir=directory)) as host:
            group = await host.open_group("counter", Counter())
            if is_restored:
                await group.propose(b"%d" % eval(jump, {"time": time}))
            else:
                await save(group, backup)
            numbers.extend([int(await group.propose(b"0")) for _ in range(3)])

    asyncio.run(serve(tmp_path / "original", is_restored=False))
    for directory in (tmp_path / "first", tmp_path / "second"):
        restore(backup, directory, cluster="c", node=1, founders=founders)
        asyncio.run(serve(directory, is_restored=True))
    assert numbers == sorted({*numbers})


def can_connect(client, server):
    """Run a TLS handshake in memory between the owners of two sets of files."""
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [
        client.context(is_server=False).wrap_bio(back, there),
        server.context(is_server=True).wrap_bio(there, back, server_side=True),
    ]
    try:
        for end in ends * 2:
            with suppress(ssl.SSLWantReadError):
                end.do_handshake()
    except ssl.SSLError:
        return False
    return all(end.getpeercert() for end in ends)


@pytest.mark.parametrize("is_step_by_step", [True, False], ids=["each step everywhere", "all steps on one node first"])
def test_change_of_ca_keeps_all_connections_possible_only_if_each_step_is_finished_everywhere(
    is_step_by_step, tmp_path
):
    old, new = trustme.CA(), trustme.CA()
    owners = {name: files(tmp_path, name, old) for name in ("node-1", "node-2")}
    steps = [(old, [old, new]), (new, [old, new]), (new, [new])]  # After each: the signer, and who is trusted.
    changes = product(steps, owners) if is_step_by_step else ((step, name) for name, step in product(owners, steps))
    connected = []
    for (signer, trusted), name in changes:
        owners[name] = files(tmp_path, name, signer)
        owners[name].authority.write_bytes(b"".join(one.cert_pem.bytes() for one in trusted))
        connected += [can_connect(*pair) for pair in permutations(owners.values())]
    assert all(connected) == is_step_by_step
