"""Whatever the application's code raises or returns, calls end, and the error leads to the cause."""

import asyncio
import traceback
from types import SimpleNamespace

import pytest
from host_cluster import Notebook
from real_hosts import run

from pyraft.host import GroupError, GroupOptions, Host, HostError, HostOptions, Limits, Listener
from pyraft.processes import free_ports


def options(directory, **more):
    (port,) = free_ports(1)
    return HostOptions(
        cluster="c", node=1, founders={1: f"127.0.0.1:{port}"}, data_dir=directory, tick_seconds=0.02, **more
    )


def machine(**changes):
    notebook = Notebook()
    return SimpleNamespace(**{name: getattr(notebook, name) for name in ("apply", "capture", "install")} | changes)


def raising(kind):
    def method(*_):
        raise kind

    return method


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({"apply": lambda requests: None}, "expected apply to return a list of replies, got NoneType"),
        ({"apply": lambda requests: ["ok"]}, "expected apply to return bytes for each request, got str"),
        ({"apply": raising(asyncio.CancelledError)}, "CancelledError was raised\nraised while group g applied"),
        ({"capture": lambda: b""}, "expected capture to return a function that returns bytes, got bytes"),
        ({"capture": lambda: str}, "expected bytes from the function of capture, got str\nraised while group g made"),
        ({"capture": raising(asyncio.CancelledError)}, "CancelledError was raised\nraised while group g made"),
        ({"capture": lambda: raising(StopIteration)}, "StopIteration was raised"),
    ],
)
def test_a_mistake_in_a_state_machine_is_named(tmp_path, changes, text):
    async def use(group):
        await group.propose(b"x")
        await group.snapshot()

    async def scenario():
        async with await Host.open(options(tmp_path)) as host:
            group = await host.open_group("g", machine(**changes), options=GroupOptions(request_seconds=60))
            with pytest.raises(HostError):
                await use(group)
            assert text in "".join(traceback.format_exception(await host.failure))

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("kind", [StopIteration, asyncio.CancelledError])
def test_an_install_that_raises_what_no_future_carries_fails_the_opening(tmp_path, kind):
    async def scenario():
        async with await Host.open(options(tmp_path)) as host:
            group = await host.open_group("g", machine(), options=GroupOptions(request_seconds=60))
            await group.propose(b"x")
            await group.snapshot()
            await host.close_group("g")
            with pytest.raises((RuntimeError, GroupError), match=f"{kind.__name__} was raised"):
                await host.open_group("g", machine(install=raising(kind)))

    run(scenario())


@pytest.mark.slow
def test_a_cancelled_error_in_a_listener_is_logged_and_ignored(tmp_path, caplog):
    class Careless(Listener):
        leader_started = closed = raising(asyncio.CancelledError)

    async def scenario():
        async with await Host.open(options(tmp_path)) as host:
            group = await host.open_group("g", machine(), options=GroupOptions(request_seconds=60), listener=Careless())
            assert await group.propose(b"x") == b"1"

    run(scenario())
    assert caplog.text.count("the listener failed") == 2


def test_a_directory_is_opened_right_after_an_opening_was_cancelled(tmp_path):
    async def scenario():
        given = options(tmp_path)
        for milliseconds in range(1, 6):
            opening = asyncio.create_task(Host.open(given))
            await asyncio.sleep(milliseconds / 1000)
            if not opening.cancel():
                await opening.result().close()
            await asyncio.wait([opening])
            async with await Host.open(given) as host:
                assert host.node == 1

    run(scenario())


@pytest.mark.slow
def test_closing_does_not_wait_for_the_rate_of_a_snapshot(tmp_path):
    async def scenario():
        began, loop = asyncio.Event(), asyncio.get_running_loop()
        slow = machine(capture=lambda: lambda: loop.call_soon_threadsafe(began.set) and bytes(100_000))
        async with await Host.open(options(tmp_path, limits=Limits(snapshot_bytes_per_second_made=100))) as host:
            group = await host.open_group("g", slow, options=GroupOptions(request_seconds=60))
            await group.propose(b"x")
            snapshot = asyncio.create_task(group.snapshot())
            await began.wait()
            await asyncio.sleep(0.05)
        with pytest.raises(HostError):
            await snapshot

    run(scenario())
