"""Errors in state machines and listeners: invalid ones are refused by `open_group`, and later errors name the cause."""

from __future__ import annotations

import asyncio
import traceback
from contextlib import suppress
from functools import partial, wraps
from types import SimpleNamespace

import pytest
from host_cluster import Events, Notebook
from real_hosts import run
from virtual_hosts import play

from pyraft.host import (
    ClientLimits,
    ClientServer,
    GroupError,
    GroupOptions,
    Host,
    HostError,
    HostOptions,
    Listener,
    NotServedError,
    StateMachine,
)


def like_notebook(**changes):
    notebook = Notebook()
    methods = {name: getattr(notebook, name) for name in ("apply", "capture", "install")} | changes
    return SimpleNamespace(**{name: method for name, method in methods.items() if method is not None})


async def awaited(*_):
    pass


def generator(requests):
    yield from requests


def wrapping(inner, call):
    return wraps(inner)(partial(call))


class WithoutInstall(StateMachine):
    apply, capture = Notebook.apply, Notebook.capture


class AsyncListener(Listener):
    leader_started = awaited


class Proxy:
    def __init__(self):
        self.notebook = Notebook()

    def __getattr__(self, name):
        return getattr(self.notebook, name)


class AsyncGeneratorApply(Notebook):
    async def apply(self, requests):
        yield b""


def with_install(method):
    return type("Own", (Notebook,), {"install": method})()


class WithHelpers(Notebook):
    """Its own methods may have the names of those that a durable state machine has."""

    save = sync = awaited
    digest = None


@pytest.mark.parametrize(
    ("machine", "listener", "text"),
    [
        (like_notebook(capture=None), None, r"no method capture\(\)"),
        (like_notebook(install=None), None, r"no method install\(data\)"),
        (WithoutInstall(), None, r"no method install\(data\)"),
        (like_notebook(digest=b""), None, r"no method digest\(\)"),
        (like_notebook(install=awaited), None, "install is `async def`"),
        (
            like_notebook(apply=partial(awaited, 1), install_files=id, saved=bytes, save=id, sync=int),
            None,
            "apply is `async def`.* durable state machine",
        ),
        (like_notebook(install_files=awaited), None, "install_files is `async def`"),
        (like_notebook(install_files=id, saved=bytes, save=id, sync=awaited), None, "sync is `async def`"),
        (like_notebook(apply=generator), None, "apply is a generator"),
        (like_notebook(install=lambda: None), None, r"cannot be called as install\(data\)"),
        (AsyncGeneratorApply(), None, "apply is `async def`"),
        (with_install(lambda self, data: (yield)), None, "install is a generator"),
        (with_install(lambda self: None), None, "cannot be called as install"),
        (with_install(lambda self, data, *, more: None), None, "cannot be called as install"),
        (Notebook, None, "is the class Notebook; expected an instance"),
        (Notebook(), AsyncListener(), "leader_started is `async def`"),
        (Notebook(), Listener, "is the class Listener; expected an instance"),
    ],
)
def test_open_group_refuses_an_invalid_state_machine_or_listener_and_stores_nothing(machine, listener, text):
    async def scenario(hosts):
        host = await hosts.start(1)
        with pytest.raises(TypeError, match=text):
            await hosts.on(1, host.open_group("main", machine, founders=[1, 2], listener=listener))
        await hosts.open_group(1, "main")
        assert await hosts.propose(1) == b"1"

    play(scenario, size=1)


@pytest.mark.parametrize(
    "machine", [like_notebook(), Proxy(), WithHelpers(), like_notebook(install=wrapping(awaited, len))]
)
def test_open_group_accepts_any_object_with_the_state_machine_methods(machine):
    async def scenario(hosts):
        host = await hosts.start(1)
        await hosts.on(1, host.open_group("main", machine))
        assert await hosts.propose(1) == b"1"
        assert await hosts.on(1, hosts.group(1).snapshot())

    play(scenario, size=1)


def test_open_group_raises_type_error_if_the_state_machines_install_returns_a_coroutine():
    async def scenario(hosts):
        host = await hosts.start(1, "main")
        await hosts.propose(1)
        await hosts.on(1, hosts.group(1).snapshot())
        await hosts.on(1, host.close_group("main"))
        with pytest.raises(TypeError, match="install has returned a coroutine"):
            await hosts.on(1, host.open_group("main", like_notebook(install=lambda data: awaited(data, 1))))

    play(scenario, size=1)


@pytest.mark.parametrize("name", ["query", "check"])
def test_client_server_refuses_an_async_query_or_check_callback(name):
    with pytest.raises(TypeError, match=f"{name} is `async def`"):
        ClientServer(ClientLimits()).add(SimpleNamespace(name="g"), **{name: awaited})


# -- whatever its code raises or returns, calls end, and the error leads to the cause


def options_of_a_host(directory=None):
    return HostOptions(cluster="c", node=1, founders={1: "127.0.0.1:0"}, data_dir=directory, tick_seconds=0.02)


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
def test_host_fails_with_an_error_that_names_a_state_machines_wrong_return_type_or_exception(tmp_path, changes, text):
    async def use(group):
        await group.propose(b"x")
        await group.snapshot()

    async def scenario():
        async with await Host.open(options_of_a_host(tmp_path)) as host:
            group = await host.open_group("g", like_notebook(**changes), options=GroupOptions(request_seconds=60))
            with pytest.raises(HostError):
                await use(group)
            assert text in "".join(traceback.format_exception(await host.failure))

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("kind", [StopIteration, asyncio.CancelledError])
def test_open_group_fails_if_install_raises_stop_iteration_or_cancelled_error(tmp_path, kind):
    async def scenario():
        async with await Host.open(options_of_a_host(tmp_path)) as host:
            group = await host.open_group("g", like_notebook(), options=GroupOptions(request_seconds=60))
            await group.propose(b"x")
            await group.snapshot()
            await host.close_group("g")
            with pytest.raises((RuntimeError, GroupError), match=f"{kind.__name__} was raised"):
                await host.open_group("g", like_notebook(install=raising(kind)))

    run(scenario())


@pytest.mark.slow
def test_a_cancelled_error_in_a_listener_is_logged_and_ignored(tmp_path, caplog):
    class Careless(Listener):
        leader_started = closed = raising(asyncio.CancelledError)

    async def scenario():
        async with await Host.open(options_of_a_host(tmp_path)) as host:
            group = await host.open_group(
                "g", like_notebook(), options=GroupOptions(request_seconds=60), listener=Careless()
            )
            assert await group.propose(b"x") == b"1"

    run(scenario())
    assert caplog.text.count("the listener failed") == 2


class Picky(Notebook):
    def apply(self, requests):
        if any(request.data == b"bad" for request in requests):
            raise ZeroDivisionError("by a bug")
        return super().apply(requests)


@pytest.mark.slow
@pytest.mark.parametrize("isolate", [False, True])
def test_apply_error_is_the_cause_of_failed_calls_and_stops_the_host_unless_isolated(isolate, caplog):
    async def scenario():
        async with await Host.open(options_of_a_host()) as host:
            options = GroupOptions(isolate_apply_errors=isolate)
            group = await host.open_group("picky", Picky(), options=options, listener=(events := Events()))
            other = await host.open_group("other", Notebook())
            await asyncio.gather(group.propose(b"x"), other.propose(b"x"))
            index = group.status().applied + 1
            beside = asyncio.create_task(other.propose(b"y"))
            for call in (group.propose(b"bad"), group.read(), group.snapshot()):
                with pytest.raises(NotServedError, match=f"group picky raised .* index {index}") as caught:
                    await call
                assert isinstance(caught.value.__cause__, ZeroDivisionError)
            assert caught.value.__cause__.__notes__ == [f"raised while group picky applied the entry at index {index}"]
            assert "in apply" in caplog.text
            assert "start it again" not in caplog.text
            assert events.heard[-1][0] == "leader_stopped"
            await asyncio.wait([beside])
            assert (host.failure.done(), bool(other.closed)) == (not isolate, not isolate)
            if not isolate:
                beside.exception()
                return
            assert (beside.result(), await other.propose(b"z")) == (b"2", b"3")
            with pytest.raises(GroupError, match="close it first"):
                await host.open_group("picky", Notebook())
            await host.close_group("picky")
            with pytest.raises((GroupError, NotServedError), match="ZeroDivisionError"):
                await (await host.open_group("picky", Picky(), options=options)).read()
            with suppress(GroupError):
                await host.close_group("picky")
            assert await (await host.open_group("picky", Notebook())).propose(b"z") == b"3"

    run(scenario())


def test_other_members_and_groups_keep_serving_after_an_isolated_apply_error():
    async def scenario(hosts):
        await hosts.start_all("main", "other", options=GroupOptions(isolate_apply_errors=True))
        await hosts.lead(1)
        hosts.notebooks[1, "main"].apply = lambda _: 1 / 0
        assert await hosts.propose(2) == b"1"
        await hosts.until(lambda: hosts.group(2).leader in (2, 3))
        assert await hosts.propose(2) == b"2"
        assert await hosts.propose(1, name="other") == b"1"

    play(scenario)
