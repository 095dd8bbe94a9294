"""Runs the manual's advice on commands, jobs, models and threads through the faults that it is about.

A test takes the printed code where there is some. Where the advice is prose, a variant that ignores it shows the harm.
"""

import ast
import asyncio
import inspect
import json
import logging
import re
import subprocess
import sys
import threading
from contextlib import suppress
from dataclasses import dataclass, make_dataclass
from itertools import count
from pathlib import Path
from types import ModuleType, SimpleNamespace

import msgspec
import pytest
from code_blocks import blocks_in, blocks_of, code_of, patched
from waiting import until

from pyraft.host import BlockingHost, ClientNumber, NewerVersionError
from pyraft.host.backup import save
from pyraft.service import BlockingNode, CommandError, NotServedError, Service, Settings, Table, Turn
from rafttest.service import run, start_cluster

pytestmark = pytest.mark.slow

COMMANDS = "docs/service/commands.md"
FASTAPI = "docs/service/fastapi.md"
JOBS = "docs/service/jobs.md"
MODELS = "docs/service/changing-a-model.md"


def load(code, *edits, **names):
    """Return a module with these global names that has run the code, after replacing each pair of texts in it."""
    for old, new in edits:
        assert code.count(old) == 1
        code = code.replace(old, new)
    module = ModuleType("printed")
    vars(module).update(names)
    exec(code, vars(module))
    return module


def part_of(code, kind, name=""):
    """Return the code of the one statement of a kind, or of the function with a name."""
    [part] = (one for one in ast.walk(ast.parse(code)) if isinstance(one, kind) and getattr(one, "name", "") == name)
    return ast.unparse(part)


def example_of(method):
    return blocks_in(inspect.cleandoc(method.__doc__.partition("Example:")[2]))[0].code


async def deploy(nodes, app):
    for node in nodes:
        await node.stop()
        await node.restart(app)
        await asyncio.sleep(3)


@pytest.fixture
def real_app(tmp_path):
    return Service(settings=Settings(listen="127.0.0.1:0", data_dir=tmp_path / "data"))


# -- commands

ONE_CUP = "msgspec.field(default_factory=lambda: {'cup': 1})"


def shop(version, *edits):
    code = code_of(COMMANDS, "shop.py")
    if version == 2:
        code = patched(code, code_of(COMMANDS, "shop.py (changes)"))
    return load(code, *edits, msgspec=msgspec)


@pytest.mark.parametrize(
    ("old", "new", "outcome"),
    [
        pytest.param("(State):\n", "(State):\n    notes: str = ''\n", {"tea": 100}, id="a new field"),
        pytest.param("    @migration(2)\n", "", {}, id="a deleted migration"),
        pytest.param("stock, 100", "stock, 120", {"tea": 120}, id="a constant"),
        pytest.param("{}\n    prices", f"{ONE_CUP}\n    prices", {"cup": 100, "tea": 100}, id="a default"),
        pytest.param("(raises=KeyError)", "", KeyError, id="raises"),
        pytest.param("    @command(raises=KeyError)\n", "", NewerVersionError, id="a deleted command"),
        pytest.param("count: int", "count: bool", NewerVersionError, id="a type"),
    ],
)
def test_restart_keeps_the_prices_only_if_nothing_that_the_replay_uses_has_changed(old, new, outcome):
    first, second, third = shop(1), shop(2), shop(2, (old, new))

    async def main():
        nodes = await start_cluster(first.app, size=1, replay=False)
        await nodes[1].call(first.Shop.add, "tea", 3)
        with pytest.raises(KeyError):
            await nodes[1].call(first.Shop.remove, "coffee")
        await deploy(nodes, second.app)
        await nodes[1].upgrade()
        assert await nodes[1].call(second.Shop.price_list) == {"tea": 100}
        try:
            await deploy(nodes, third.app)
        except (KeyError, NewerVersionError) as error:
            return type(error)
        return await nodes[1].call(third.Shop.price_list)

    assert run(main()) == outcome


def test_migration_that_is_added_to_an_active_version_runs_only_on_nodes_without_a_snapshot():
    first, second, third = shop(1), shop(2, ("    @migration(2)\n", "")), shop(2)

    async def main():
        nodes = await start_cluster(first.app, size=2, replay=False)
        await nodes[1].call(first.Shop.add, "tea", 3)
        await deploy(nodes, second.app)
        await nodes[1].upgrade()
        await nodes[1].run(nodes[1].node.group.snapshot())
        await deploy(nodes, third.app)
        assert [node.state(third.Shop).prices for node in nodes] == [{}, {"tea": 100}]
        for node in nodes:
            node.kill()

    run(main())


UNDECLARED = ("(raises=KeyError)", "")
NEW_COMMAND = """    @command(since=2, raises=KeyError)
    def take(self, item: str) -> int:
        return self.stock.pop(item)

    @query
"""


@pytest.mark.parametrize(
    ("edits", "stopped"),
    [
        ([UNDECLARED, ("    @query\n", NEW_COMMAND)], []),
        ([], [2, 3]),
        ([UNDECLARED, ("pop(item", "pop(item, 0")], [2, 3]),
    ],
    ids=["a new command", "declared in place", "corrected in place"],
)
def test_call_that_fails_during_a_rolling_deploy_stops_the_old_nodes_if_the_command_has_changed(edits, stopped):
    old, new = shop(1, UNDECLARED), shop(1, *edits)

    async def main():
        nodes = await start_cluster(old.app, replay=False)
        await deploy([nodes[1]], new.app)
        with suppress(KeyError, CommandError, NotServedError):
            await nodes[1].call(new.Shop.remove, "coffee")
        await asyncio.sleep(20)
        assert [node.id for node in nodes if node.failure] == stopped
        for node in nodes:
            node.kill()

    run(main())


def test_command_that_its_caller_repeats_after_a_timeout_is_applied_twice():
    first = shop(1)

    async def main():
        leader = await (await start_cluster(first.app, replay=False)).leader()
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.0015):
                await leader.call(first.Shop.add, "tea", 1)
        assert await leader.call(first.Shop.add, "tea", 1) == 2

    run(main())


# -- jobs


@pytest.mark.parametrize(
    ("place", "fault"),
    [("guide", "outage"), ("guide", "outage during a run"), ("guide", "failed run"), ("docstring", "outage")],
)
def test_worker_goes_on_after_a_fault(place, fault):
    loop = part_of(code_of(JOBS, "clean_up.py"), ast.For) if place == "guide" else example_of(Service.turn)
    loop = re.sub(r"every=[\d.]+", "every=10", loop).replace("print(", "await work(")
    runs = []

    async def work(_, number):
        runs.append(number)
        if number == 1 and fault == "failed run":
            raise OSError("no mail server")
        await asyncio.sleep(20 if fault == "outage during a run" else 0)

    async def main():
        nodes = await start_cluster(Service(), size=2, replay=False)
        names = {"app": nodes.client(seconds=5), "work": work, "range": count, "asyncio": asyncio, "logging": logging}
        worker = asyncio.create_task(eval(compile(loop, place, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names))
        await asyncio.sleep(2)
        if fault != "failed run":
            nodes.partition([1])
            await asyncio.sleep(25)
            nodes.heal()
        assert runs == [1]
        await nodes.until(lambda: len(runs) > 1)
        worker.cancel()

    run(main())


def test_blocking_worker_goes_on_after_a_failed_run(real_app):
    def work(_, number):
        raise OSError("no mail server") if number == 1 else SystemExit

    names = {"print": work, "logging": logging, "time": SimpleNamespace(sleep=lambda _: None)}
    with BlockingNode(real_app) as node, pytest.raises(SystemExit):
        load(example_of(BlockingNode.turn), ("3600", "0.01"), client=node, **names)


def test_cancelled_job_keeps_its_lock_until_its_thread_has_ended(real_app):
    may_end, events = threading.Event(), []

    def send_invoices(turn, stop):
        events.append("began")
        events.append("stopped" if stop.wait(10) else "never stopped")
        may_end.wait(10)  # The last invoice is still being sent.

    names = {"asyncio": asyncio, "threading": threading, "Turn": Turn, "send_invoices": send_invoices}
    job = load(code_of(JOBS, "invoices.py"), app=Service(), **names).invoices

    async def one_run():
        async with real_app.turn("invoices") as turn:
            await job(turn)

    async def main():
        async with real_app:
            running = asyncio.create_task(one_run())
            await until(lambda: events)
            running.cancel()
            await until(lambda: len(events) == 2)
            with pytest.raises(TimeoutError):
                async with real_app.lock("job:invoices", timeout=0.1):
                    may_end.set()
            may_end.set()
            async with real_app.turn("invoices"):
                assert events == ["began", "stopped"]

    asyncio.run(main())


@pytest.mark.parametrize("waits", [True, False], ids=["stopped and awaited", "left running"])
def test_child_task_of_a_cancelled_job_works_beside_the_next_run_unless_the_job_ends_it(waits):
    app, unsent, sent, children = Service(), list(range(20)), [], []

    async def send_invoices():
        while unsent:
            invoice = unsent[0]
            await asyncio.sleep(1)
            sent.append(invoice)
            with suppress(ValueError):
                unsent.remove(invoice)

    @app.singleton(every=1)
    async def invoices(turn):
        children.append(child := asyncio.create_task(send_invoices()))
        try:
            await asyncio.wait([child])
        finally:
            if waits:
                child.cancel()
                await asyncio.wait([child])

    async def main():
        nodes = await start_cluster(app, replay=False)
        await nodes.until(lambda: len(sent) > 2)
        leader, (follower, _) = await nodes.leader(), await nodes.followers()
        await leader.run(leader.node.group.transfer(follower.id))
        await nodes.until(lambda: not unsent and all(child.done() for child in children))
        assert len(children) > 1
        assert set(sent) == set(range(20))
        assert (len(sent) == 20) == waits

    run(main())


@pytest.mark.parametrize(("name", "expected"), [("report", 1), ("", 2)], ids=["the old name", "no name"])
def test_renamed_daily_job_runs_again_at_once_unless_it_keeps_its_name(name, expected):
    old, new, runs = Service(), Service(), []

    @old.singleton(every=86400)
    async def report(turn):
        runs.append(turn.token)

    @new.singleton(every=86400, name=name)
    async def daily_report(turn):
        runs.append(turn.token)

    async def main():
        nodes = await start_cluster(old, size=1, replay=False)
        await nodes.until(lambda: runs)
        await deploy(nodes, new)
        await asyncio.sleep(30)

    run(main())
    assert len(runs) == expected


# -- the tutorial


@pytest.mark.parametrize(("is_idempotent", "sold"), [(True, 1), (False, 2)])
def test_route_that_answers_that_nothing_may_still_happen_can_be_retried_only_if_it_is_idempotent(is_idempotent, sold):
    pytest.importorskip("fastapi")
    data, ids = load(code_of(FASTAPI, "data.py")), count()
    web = load(code_of(FASTAPI, "shop.py"), ("from data import Order, place\n", ""), Order=data.Order, place=data.place)

    async def two_orders():
        order_id = "a" if is_idempotent else str(next(ids))
        await web.order(order_id, "tea")
        await asyncio.sleep(10)
        await web.order(f"{order_id}-gift", "cup")

    async def main():
        nodes = await start_cluster(web.app, replay=False)
        request = asyncio.create_task(nodes[1].run(two_orders()))
        await asyncio.sleep(1)
        nodes.partition([1])
        with pytest.raises(NotServedError) as raised:
            await request
        assert json.loads((await web.unavailable(None, raised.value)).body) == {"may_still_happen": False}
        await nodes[2].run(two_orders())
        assert (await nodes[2].table(data.products).get("tea")).sold == sold

    run(main())


@pytest.mark.long
@pytest.mark.posix
def test_command_that_first_started_a_node_opens_the_restored_data_after_a_restore(tmp_path):
    """Two nodes that were restarted on their old directories would form the old cluster again."""
    lines = [line for one in blocks_of(FASTAPI, "sh") for line in one.code.replace("\\\n", "").splitlines()]
    [setting] = re.findall(r"PYRAFT_DATA_DIR=(\S+)", code_of(FASTAPI, "node.sh"))
    (tmp_path / "env").symlink_to(Path(sys.executable).parents[1])

    def shell(*command):
        return subprocess.run(["sh", "-c", *command], cwd=tmp_path, check=True, capture_output=True, text=True).stdout

    async def take_backup():
        async with Service(settings=Settings(listen="127.0.0.1:0", data_dir=tmp_path / "source")) as app:
            await save(app.node.group, tmp_path / "shop.backup")

    asyncio.run(take_backup())
    directory = tmp_path / shell(f"echo {setting}", "node.sh", "1").strip()
    directory.mkdir()
    (directory / "of-the-old-cluster").touch()
    shell(next(line for line in lines if "--node 1" in line))
    [kept] = tmp_path.glob("*/of-the-old-cluster")
    assert kept.parent != directory
    assert any(directory.iterdir())


# -- tables


def on_a_node(scenario):
    async def main():
        return await scenario((await start_cluster(Service(), size=1, replay=False))[1])

    return run(main())


def printed_model():
    pytest.importorskip("pydantic")
    code = code_of(MODELS, "model.py")
    for block in blocks_of(MODELS, "diff"):
        code = patched(code, block.code)
    return code


@pytest.mark.parametrize("keyword", ["name", "title"])
def test_renamed_field_with_a_default_stores_the_value_of_either_keyword(keyword):
    model = load(printed_model(), ("Field(alias", "Field('', alias"))

    async def scenario(node):
        await node.table(model.products).set("tea", model.Product(**{keyword: "Tea"}))
        return await node.kv.get("products/tea")

    assert on_a_node(scenario)["name"] == "Tea"


def test_record_that_lacks_a_field_changes_with_its_default():
    async def scenario(node):
        await node.kv.set("products/tea", {"name": "Tea"})
        models = load(printed_model()), load(printed_model(), ("int = 100", "int = 120"))
        return [(await node.table(model.products).get("tea")).cents for model in models]

    assert on_a_node(scenario) == [100, 120]


@pytest.mark.parametrize("passes_ttl", [True, False])
def test_repaired_record_expires_only_if_it_gets_a_ttl_again(passes_ttl):
    model, repair = load(printed_model()), part_of(code_of(MODELS, "validate.py"), ast.AsyncFunctionDef, "repair")
    edits = [("if_revision=", "ttl=10, if_revision=")] * passes_ttl

    async def scenario(node):
        await node.kv.set("products/sample", {"name": "Sample", "cents": 0}, ttl=10)
        await load(repair, *edits, app=node, Product=model.Product, products=model.products).repair("sample")
        await asyncio.sleep(20)
        return await node.kv.get("products/sample")

    assert (on_a_node(scenario) is None) == passes_ttl


@pytest.mark.parametrize(
    ("sales", "is_counted"),
    [
        ([(0, 1), (1, 1), (0, 1), "backfill", (3, 1), (1, 1), (3, 0.5), (4, 0.5), (3, 0.5)], True),
        ([(0, 1), "backfill", (3, 0.5), (1, 1)], False),
        ([(0, 1), "backfill", (0, 1), (3, 1)], False),
        ([(0, 1), "backfill", (4, 1), (1, 1)], False),
    ],
    ids=["as written", "a fraction during step 3", "step 1 rolled back", "step 3 rolled back"],
)
def test_change_from_int_to_float_counts_every_sale_only_under_its_conditions(sales, is_counted):
    """A sale is the step whose version makes it, and an amount."""
    old, new = ("units", int, 0), ("kilos", float | None, None)
    fields = {0: [old], 1: [old, new], 3: [old, new], 4: [new]}
    tables = {step: Table("sold/", make_dataclass("Sold", some), strict=True) for step, some in fields.items()}

    async def sell(tx, step, amount):
        record = await tx.get(tables[step], "tea", default=tables[step].type())
        total = (record.units if step < 3 else record.kilos) + amount
        for name, *_ in fields[step]:
            setattr(record, name, int(total) if name == "units" else total)
        tx.set(tables[step], "tea", record)

    async def scenario(node):
        for sale in sales:
            await node.transact(sell, *((1, 0) if sale == "backfill" else sale))
        return (await node.kv.get("sold/tea"))["kilos"]

    assert (on_a_node(scenario) == sum(sale[1] for sale in sales if sale != "backfill")) == is_counted


@pytest.mark.parametrize(("is_shared", "expected"), [(False, 1), (True, 2)])
def test_default_that_two_reads_share_carries_the_changes_of_one_record_into_another(is_shared, expected):
    @dataclass
    class Product:
        sold: int = 0

    products, shared = Table("products/", Product), Product()

    async def sell(tx, item):
        product = await tx.get(products, item, default=shared if is_shared else Product())
        product.sold += 1
        tx.set(products, item, product)

    async def scenario(node):
        await node.transact(sell, "tea")
        await node.transact(sell, "coffee")
        return await node.table(products).get("coffee")

    assert on_a_node(scenario).sold == expected


# -- threads


def test_result_of_the_printed_read_does_not_change_with_the_state():
    usernames = load(code_of("docs/host/state-machines.md", "usernames.py"))
    names = usernames.Usernames()
    look = part_of(code_of("docs/host/threads.md", "blocking.py"), ast.FunctionDef, "copy_names")
    with BlockingHost(usernames.OPTIONS) as host:
        group = host.open_group("names", names)
        group.propose(b"ada").result()
        taken = group.read(load(look, names=names).copy_names).result()
        group.propose(b"bob").result()
    assert [*taken] == ["ada"]


@pytest.mark.parametrize(("has_session", "expected"), [(True, b"yours"), (False, b"taken")])
def test_request_whose_future_was_cancelled_is_applied_again_unless_it_is_repeated_in_a_session(has_session, expected):
    usernames = load(code_of("docs/host/state-machines.md", "usernames.py"))
    applying, cancelled = threading.Event(), threading.Event()

    class Slow(usernames.Usernames):
        def apply(self, requests):
            applying.set()
            cancelled.wait(10)
            return super().apply(requests)

    with BlockingHost(usernames.OPTIONS) as host:
        group = host.open_group("names", Slow())
        more = {"client": ClientNumber(host.call(group.group.register_client()).result(), 1)} if has_session else {}
        reply = group.propose(b"ada", **more)
        assert applying.wait(10)
        assert reply.cancel()
        cancelled.set()
        assert group.propose(b"ada", **more).result() == expected
