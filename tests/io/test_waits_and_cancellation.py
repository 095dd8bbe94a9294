"""`Transport.wait` and `readies` tell their own timeouts from a cancellation, also before Python 3.11.3."""

import asyncio
import sys
from contextlib import asynccontextmanager, suppress

import pytest
from signal_exits import exits_at
from virtual_time import run

from pyraft import Config, MemoryStorage, RawNode, aio
from pyraft.io import Transport
from pyraft.util import leftover_cancels

TICK = 1.0


@pytest.fixture(autouse=True, params=["this Python", "Python 3.11.2"])
def _python(request, monkeypatch):
    """On a later Python, imitate the `asyncio.timeout` of 3.11.2, which counts all cancel requests as new."""
    enter = asyncio.Timeout.__aenter__

    async def enter_without_counting(timeout):
        await enter(timeout)
        timeout._cancelling = 0
        return timeout

    if request.param == "Python 3.11.2" and sys.version_info >= (3, 11, 3):
        monkeypatch.setattr(asyncio.Timeout, "__aenter__", enter_without_counting)
        monkeypatch.setattr("pyraft.io.transport.time_limit", leftover_cancels._BackportedTimeout)


@asynccontextmanager
async def quiet_loop(kind):
    """Yield a transport, and a task that has caught a cancellation and now waits for work that never comes."""

    async def clean_up():
        with suppress(asyncio.CancelledError):
            asyncio.current_task().cancel()
            await asyncio.sleep(0)
        if kind == "wait":
            while await transport.wait(TICK):
                pass
        else:
            assert not [ready async for ready in transport.readies(TICK)]

    config = Config(id=1, storage=MemoryStorage())
    node = aio.join_node(config) if kind == "readies of aio" else RawNode(config)
    async with Transport(node, group="demo", peers={1: "127.0.0.1:0"}) as transport:
        task = asyncio.create_task(clean_up())
        await asyncio.sleep(TICK / 2)
        yield transport, task


@pytest.mark.parametrize("kind", ["wait", "readies", "readies of aio"])
def test_loop_of_a_once_cancelled_task_runs_until_the_transport_is_closed(kind):
    async def main():
        async with quiet_loop(kind) as (transport, task):
            await asyncio.sleep(3 * TICK)
            assert not task.done()
            await transport.close()
            await asyncio.wait([task], timeout=TICK / 4)
            assert task.result() is None

    run(main())


@pytest.mark.parametrize("kind", ["wait", "readies", "readies of aio"])
@pytest.mark.parametrize("turns", range(4))
def test_new_cancellation_ends_a_wait_even_at_the_instant_of_its_timeout(kind, turns):
    async def main():
        async with quiet_loop(kind) as (_, task):
            asyncio.get_running_loop().hold_up(TICK)
            for _ in range(turns):
                await asyncio.sleep(0)
            task.cancel()
            await asyncio.wait([task], timeout=TICK / 4)
            assert task.cancelled()

    run(main())


def test_wait_can_be_cancelled_after_the_shutdown_of_async_generators():
    async def main():
        node = RawNode(Config(id=1, storage=MemoryStorage()))
        async with Transport(node, group="demo", peers={1: "127.0.0.1:0"}) as transport:
            task = asyncio.create_task(transport.wait(TICK))
            await asyncio.sleep(TICK / 2)
            await asyncio.get_running_loop().shutdown_asyncgens()
            task.cancel()
            await asyncio.wait([task])
            assert task.cancelled()

    run(main())


@pytest.mark.parametrize("_python", ["Python 3.11.2"], indirect=True)
def test_cancellation_of_the_running_task_ends_a_wait_whose_time_is_already_over(monkeypatch):
    """Ctrl-C can cancel the task during a slow tick. A later Python's own timeout takes that for a leftover."""

    async def main():
        def slow_tick(node):
            assert asyncio.current_task().cancelling() == 1, "the loop has outlived its cancellation"
            asyncio.get_running_loop().hold_up(2 * TICK)
            asyncio.current_task().cancel()

        async with quiet_loop("readies of aio") as (_, task):
            monkeypatch.setattr(aio.Node, "tick", slow_tick)
            await asyncio.wait([task], timeout=10 * TICK)
            assert task.cancelled()

    run(main())


@pytest.mark.parametrize("step", ["__init__", "__aenter__", "reschedule"])
def test_exit_of_a_signal_handler_comes_out_of_readies_while_it_sets_its_timeout_up(step):
    async def main():
        node = aio.join_node(Config(id=1, storage=MemoryStorage()))
        async with Transport(node, group="demo", peers={1: "127.0.0.1:0"}) as transport:
            with exits_at("call", getattr(asyncio.Timeout, step)):
                await anext(transport.readies(TICK))

    run(main())
