"""The `raft_cluster` fixture with a FastAPI application, threads, and a project's own async fixtures."""

import asyncio
import os
import subprocess
import sys
import threading
import time

import anyio.from_thread
import httpx
import pytest
from fastapi import Depends, FastAPI
from shops import Shop, app

from pyraft.service import NotServedError
from rafttest.service import run, start_cluster

api = FastAPI(lifespan=app.lifespan)


@api.middleware("http")
async def pass_on(request, call_next):
    """A middleware runs the route in a task group of anyio."""
    return await call_next(request)


def slow_item(seconds: float = 0.0) -> str:
    time.sleep(seconds)
    return "tea"


@api.post("/dependency")
async def with_dependency(item: str = Depends(slow_item)) -> int:
    return await app.call(Shop.add, item)


@api.post("/plain")
def plain(item: str = Depends(slow_item)) -> int:
    return anyio.from_thread.run(app.call, Shop.add, item)


@api.post("/thread")
async def in_thread(seconds: float = 0.0) -> int:
    loop = asyncio.get_running_loop()

    def work():
        return asyncio.run_coroutine_threadsafe(app.call(Shop.add, slow_item(seconds)), loop).result()

    return await asyncio.to_thread(work)


async def post(node, path, seconds=0.0):
    async with httpx.AsyncClient(transport=httpx.ASGITransport(api), base_url="http://shop") as client:
        return (await node.run(client.post(path, params={"seconds": seconds}))).json()


@pytest.mark.slow
@pytest.mark.parametrize("path", ["/dependency", "/plain", "/thread"])
def test_the_speed_of_threads_changes_neither_virtual_time_nor_the_order_of_calls(path):
    async def main(*delays):
        nodes = await start_cluster(app, replay=False)
        counts = await asyncio.gather(*map(post, nodes, [path] * 3, delays))
        assert sorted(counts) == [1, 2, 3]
        return counts, asyncio.get_running_loop().time()

    assert run(main(0.03, 0.01, 0)) == run(main(0, 0.01, 0.03)) == run(main(0, 0, 0))


@pytest.mark.parametrize("path", ["/plain", "/thread"])
def test_a_thread_that_waits_for_a_killed_node_ends_with_the_test(path):
    before = set(threading.enumerate())

    async def main():
        nodes = await start_cluster(app, replay=False)
        nodes.partition([1])
        posting = asyncio.ensure_future(post(nodes[1], path))
        await asyncio.sleep(1)
        nodes[1].kill()
        with pytest.raises(NotServedError, match="was killed"):
            await posting
        return set(threading.enumerate()) - before

    waiting = run(main())
    assert waiting
    for thread in waiting:
        thread.join(60)
        assert not thread.is_alive()


def test_an_exception_in_a_thread_reaches_the_caller():
    async def main():
        await asyncio.to_thread(int, "5x")

    with pytest.raises(ValueError, match="5x"):
        run(main())


OWN_FIXTURES = """
import asyncio, pytest
from shops import Shop, app
from pyraft.service import NotServedError

pytestmark = MARKS
seen = []

@pytest.fixture
def anyio_backend():
    return "asyncio"

@pytest.fixture
async def nodes(raft_cluster):
    return await raft_cluster(app, replay=False)

@pytest.fixture
def first(nodes):
    return nodes[1]

@pytest.fixture
async def stocked(first):
    async with asyncio.TaskGroup():
        await first.call(Shop.add, "tea")
        yield first
        seen.append(await first.call(Shop.add, "tea"))

@pytest.fixture
async def item():
    yield "tea"

async def test_with_yield(stocked, item):
    assert await stocked.call(Shop.add, item) == 2

def test_the_teardown_has_run():
    assert seen == [3]

def test_plain(first):
    assert first.is_up

class TestInClass:
    @pytest.fixture
    async def leader(self, nodes):
        self.leader_id = (await nodes.leader()).id

    async def test_self(self, leader, raft_cluster):
        assert self.leader_id in (1, 2, 3)
        assert len(await raft_cluster(app, 1, replay=False)) == 1

@pytest.mark.xfail(raises=AssertionError, strict=True)
async def test_the_cluster_is_checked(first):
    first.node.host.fail(ZeroDivisionError())

@pytest.mark.xfail(raises=TimeoutError, strict=True)
@pytest.mark.raft_cluster(seconds=30)
async def test_the_marker_counts(nodes):
    await asyncio.sleep(31)

@pytest.fixture
async def skipping(nodes):
    pytest.skip()
    yield

async def test_skipped(skipping):
    pass
"""
LOOP_SCOPE = "--override-ini=asyncio_default_fixture_loop_scope=function"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("plugin", "marks", "options"),
    [
        ("pytest_pyraft", "[]", []),
        ("anyio.pytest_plugin", "[]", []),
        ("anyio.pytest_plugin", "pytest.mark.anyio", []),
        ("pytest_asyncio.plugin", "[]", [LOOP_SCOPE]),
        ("pytest_asyncio.plugin", "[]", [LOOP_SCOPE, "--asyncio-mode=auto"]),
    ],
)
def test_async_fixtures_start_a_cluster(plugin, marks, options, tmp_path):
    pytest.importorskip(plugin)
    (tmp_path / "test_own.py").write_text(OWN_FIXTURES.replace("MARKS", marks))
    path = os.pathsep.join(filter(None, [os.path.dirname(__file__), os.environ.get("PYTHONPATH")]))
    environment = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": "", "PYTHONPATH": path}
    line = [sys.executable, "-m", "pytest", "-p", "pytest_pyraft", "-p", plugin, "-W", "error", *options]
    done = subprocess.run(line, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert "4 passed, 1 skipped, 2 xfailed in" in done.stdout, done.stdout + done.stderr
