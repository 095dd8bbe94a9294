"""A state machine that cannot work is refused when its group is opened; every kind that can is taken."""

from __future__ import annotations

from functools import partial, wraps
from types import SimpleNamespace

import pytest
from host_cluster import Notebook
from virtual_hosts import play

from pyraft.host import ClientLimits, ClientServer, Listener, StateMachine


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
        (like_notebook(apply=partial(awaited, 1)), None, "apply is `async def`"),
        (like_notebook(install_files=awaited), None, "install_files is `async def`"),
        (like_notebook(install_files=id, saved=bytes, save=id, sync=awaited), None, "sync is `async def`"),
        (like_notebook(apply=generator), None, "apply is a generator"),
        (like_notebook(install=lambda: None), None, r"cannot be called as install\(data\)"),
        (Notebook, None, "is the class Notebook; expected an instance"),
        (Notebook(), AsyncListener(), "leader_started is `async def`"),
        (Notebook(), Listener, "is the class Listener; expected an instance"),
    ],
)
def test_what_cannot_work_is_refused_before_anything_is_stored(machine, listener, text):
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
def test_any_object_with_the_methods_is_taken(machine):
    async def scenario(hosts):
        host = await hosts.start(1)
        await hosts.on(1, host.open_group("main", machine))
        assert await hosts.propose(1) == b"1"
        assert await hosts.on(1, hosts.group(1).snapshot())

    play(scenario, size=1)


def test_an_install_that_returns_a_coroutine_does_not_serve_an_empty_state():
    async def scenario(hosts):
        host = await hosts.start(1, "main")
        await hosts.propose(1)
        await hosts.on(1, hosts.group(1).snapshot())
        await hosts.on(1, host.close_group("main"))
        with pytest.raises(TypeError, match="install has returned a coroutine"):
            await hosts.on(1, host.open_group("main", like_notebook(install=lambda data: awaited(data, 1))))

    play(scenario, size=1)


@pytest.mark.parametrize("name", ["query", "check"])
def test_a_callback_of_a_client_port_that_would_never_run_is_refused(name):
    with pytest.raises(TypeError, match=f"{name} is `async def`"):
        ClientServer(ClientLimits()).add(SimpleNamespace(name="g"), **{name: awaited})
