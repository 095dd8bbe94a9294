"""Fences in blocking code and under FastAPI, on a real node."""

# ruff: noqa: PT012
import asyncio
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from contextvars import copy_context

import pytest
from waiting import blocking_until

from pyraft.service import BlockingNode, LockLostError, LockTimeoutError, Service, Settings, connect, unfenced
from pyraft.service.store.state import StoreState

pytestmark = pytest.mark.slow


def service(folder):
    any_port = "127.0.0.1:0"
    return Service(settings=Settings(data_dir=folder, listen=any_port, client_listen=any_port, tick_seconds=0.02))


@pytest.fixture
def app(tmp_path):
    return service(tmp_path)


@pytest.fixture(params=["node", "client"])
def caller(request, app):
    with BlockingNode(app) as node, connect(addresses=app.node.client_address) as client:
        client.kv.get("ready")
        yield node if request.param == "node" else client


def take_away(caller, lock):
    caller.call(StoreState.release, lock.name, lock.token)


def test_a_thread_writes_nothing_in_the_block_of_a_lost_lock_and_is_free_after_it(caller):
    with pytest.raises(LockLostError), caller.lock("a", interrupt=False) as lock:
        caller.kv.set("held", 1)
        context = copy_context()
        take_away(caller, lock)
        for _ in range(2):  # The service refuses the first write, and this process the second.
            with pytest.raises(LockLostError, match="has no effect"):
                caller.kv.set("lost", 1)
        with unfenced():
            caller.kv.set("unfenced", 1)
    caller.kv.set("after", 1)
    with pytest.raises(LockLostError):
        context.run(caller.kv.set, "helper", 1)
    assert set(caller.kv.items()) == {"held", "unfenced", "after"}


def test_a_thread_is_free_once_another_has_left_its_lost_lock(caller):
    stack = ExitStack()
    take_away(caller, stack.enter_context(caller.turn("job", interrupt=False)).lock)
    with pytest.raises(LockLostError):
        caller.kv.set("lost", 1)
    with ThreadPoolExecutor(1) as pool:
        assert isinstance(pool.submit(stack.close).exception(), LockLostError)
    caller.kv.set("after", 1)
    assert set(caller.kv.items()) == {"after"}


def test_a_threads_lost_lock_stays_taken_until_its_block_ends(app):
    with BlockingNode(app) as node, connect(addresses=app.node.client_address) as other:
        other.kv.get("ready")
        with pytest.raises(LockLostError), node.lock("a", ttl=3, interrupt=False) as lock:
            lock.until = 0.0  # as if no renewal had been answered in time
            blocking_until(lambda: not node.run(renewals))
            with pytest.raises(LockTimeoutError), other.lock("a", timeout=0.2):
                pass
        with other.lock("a", timeout=30) as next_lock:
            assert next_lock.token > lock.token


async def renewals(node):
    return len(node._locks._tasks)


def test_a_thread_that_never_leaves_its_lost_lock_keeps_no_other_thread_from_it(caller):
    def take():
        with caller.lock("a", timeout=30):
            caller.kv.set("next", 1)

    with suppress(LockLostError), ThreadPoolExecutor(1) as pool, caller.lock("a", ttl=0.5, interrupt=False) as lock:
        with unfenced():  # On a busy machine, the lease may have ended already.
            take_away(caller, lock)
        pool.submit(take).result()
    assert caller.kv.get("next") == 1


@pytest.mark.posix
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_is_not_fenced_by_its_parents_lock(app):
    with BlockingNode(app), connect(addresses=app.node.client_address) as client:
        with suppress(LockLostError), client.lock("a", interrupt=False) as lock:
            take_away(client, lock)
            if not (child := os.fork()):
                try:
                    client.kv.set("child", 1)
                finally:
                    os._exit(0)
            os.waitpid(child, 0)
        assert client.kv.get("child") == 1


def test_fastapi_runs_background_tasks_and_later_requests_whatever_became_of_a_lock(app):
    fastapi = pytest.importorskip("fastapi")
    api = fastapi.FastAPI()

    async def locked():
        async with app.lock("dependency"):
            yield

    @api.get("/route")
    async def route(tasks: fastapi.BackgroundTasks):
        with suppress(LockLostError):
            async with app.lock("a") as lock:
                tasks.add_task(app.kv.set, "after a lost lock", 1)
                await app.call(StoreState.release, lock.name, lock.token)
                await app.kv.set("lost", 1)

    @api.get("/dependency", dependencies=[fastapi.Depends(locked)])
    async def dependent(tasks: fastapi.BackgroundTasks):
        await app.kv.set("in a dependency", 1)
        tasks.add_task(app.kv.set, "after a dependency", 1)

    async def ignore(*_):
        pass

    async def main():
        async with app:
            for path in ("/route", "/dependency"):
                await api(
                    {"type": "http", "method": "GET", "path": path, "query_string": b"", "headers": []}, ignore, ignore
                )
            return set(await app.kv.items())

    assert asyncio.run(main()) == {"after a lost lock", "in a dependency", "after a dependency"}


@pytest.mark.parametrize("is_lost", [True, False])
@pytest.mark.parametrize("path", ["/plain", "/async"])
def test_a_lock_in_a_plain_dependency_fences_the_route_and_nothing_after_the_block(caller, path, is_lost):
    fastapi = pytest.importorskip("fastapi")
    api = fastapi.FastAPI()

    def locked():
        with suppress(LockLostError), caller.lock("dependency") as lock:
            caller.kv.set("held", 1)
            if is_lost:
                take_away(caller, lock)
            yield
        caller.kv.set("after the block", 1)

    @api.get("/plain", dependencies=[fastapi.Depends(locked)])
    def write():
        with suppress(LockLostError):
            caller.kv.set("route", 1)

    @api.get("/async", dependencies=[fastapi.Depends(locked)])
    async def write_in_a_thread():
        await asyncio.to_thread(write)

    async def ignore(*_):
        pass

    async def main():
        await api({"type": "http", "method": "GET", "path": path, "query_string": b"", "headers": []}, ignore, ignore)
        await asyncio.to_thread(caller.kv.set, "after the request", 1)

    asyncio.run(main())
    assert set(caller.kv.items()) == {"held", "after the block", "after the request", *([] if is_lost else ["route"])}
