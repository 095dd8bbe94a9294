"""Runs the advice on a service's jobs and watching tasks through outages, cancellations and deploys.

A test takes the printed code where there is some. Where the advice is prose, a variant that ignores it shows the harm.
"""

import ast
import asyncio
import inspect
import logging
import re
import threading
from contextlib import suppress
from types import SimpleNamespace

import pytest
from code_blocks import blocks_in, code_of
from printed_code import define, example_of, function_in, load, part_of
from service_steps import deploy
from waiting import until

from pyraft.service import BlockingNode, Service, Settings, Turn
from rafttest.service import run, start_cluster

pytestmark = pytest.mark.slow

JOBS = "docs/service/locks.md"


@pytest.fixture
def real_app(tmp_path):
    return Service(settings=Settings(listen="127.0.0.1:0", data_dir=tmp_path / "data"))


# -- jobs


@pytest.mark.parametrize(
    ("place", "fault"),
    [("guide", "outage"), ("guide", "outage during a run"), ("guide", "failed run"), ("docstring", "outage")],
)
def test_worker_goes_on_after_a_fault(place, fault):
    loop = part_of(code_of(JOBS, "clean_up.py"), ast.While) if place == "guide" else example_of(Service.turn)
    loop = re.sub(r"every=[\d.]+", "every=10", loop).replace("print(", "await work(")
    runs = []

    async def work(_, number):
        runs.append(number)
        if number == 1 and fault == "failed run":
            raise OSError("no mail server")
        await asyncio.sleep(20 if fault == "outage during a run" else 0)

    async def main():
        nodes = await start_cluster(Service(), size=2, replay=False)
        client = nodes.client(seconds=5)
        names = {"app": client, "client": client, "work": work, "asyncio": asyncio, "logging": logging}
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


# -- watches


@pytest.mark.parametrize("place", ["guide", "docstring"])
def test_task_that_follows_the_settings_catches_up_after_a_partition(place):
    if place == "guide":
        code = code_of("docs/service/guide.md", "tasks.py")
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
    program = ast.parse(code_of("docs/service/tables.md", "follow.py"))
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
