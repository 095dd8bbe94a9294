"""BlockingNode: its calls, and each way in which it starts and ends."""

import asyncio
import os
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack
from dataclasses import replace

import pytest
from waiting import blocking_until

from pyraft.host import DirectoryLockedError, GroupOptions, Host, Secret
from pyraft.processes import free_ports
from pyraft.service import (
    BlockingNode,
    LockLostError,
    NotServedError,
    Service,
    Settings,
    SettingsError,
    State,
    Table,
    command,
    connect,
)

COUNTS = Table("counts/", int)


class Tally(State):
    total: int = 0

    @command
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total


@pytest.fixture
def settings(tmp_path):
    return Settings(data_dir=tmp_path / "data", listen="127.0.0.1:0", client_listen="127.0.0.1:0", tick_seconds=0.02)


@pytest.fixture
def app(settings):
    return Service(Tally, settings=settings)


def test_a_blocking_node_offers_the_client_calls_and_keeps_its_data_across_a_restart(app):
    with BlockingNode(app) as node:
        assert node.call(Tally.add, 2) == 2
        node.kv.set("a", "b")
        assert next(node.kv.watch("a", after=0)).value == "b"
        node.transact(lambda tx: tx.set(COUNTS, "n", 7))
        with node.lock("lock") as lock, node.turn("job") as turn:
            assert (lock.is_held, turn.number) == (True, 1)
        assert node.run(lambda inner: asyncio.sleep(0, inner)) is app.node
        assert (node.wait(0), node.wait(0.01)) == (False, False)
    assert (node.wait(0), node.wait()) == (True, True)

    with BlockingNode(app) as again:
        node.close()
        with pytest.raises(NotServedError, match="the node is closed"):
            node.kv.get("a")
        assert (again.call(Tally.add, 1), again.table(COUNTS).get("n")) == (3, 7)


@pytest.mark.slow
def test_three_nodes_with_a_secret_serve_each_other_and_a_client(settings, tmp_path):
    founders = {id: f"127.0.0.1:{port}" for id, port in enumerate(free_ports(3), 1)}
    shared = replace(settings, listen="", founders=founders, tls=Secret(os.urandom(32).hex()), tick_seconds=0.05)
    apps = [Service(Tally, settings=replace(shared, node=id, data_dir=tmp_path / str(id))) for id in founders]
    with ExitStack() as stack:
        nodes = [stack.enter_context(BlockingNode(app)) for app in apps]
        assert [node.call(Tally.add, 1) for node in nodes] == [1, 2, 3]
        with connect(Tally, [app.node.client_address for app in apps], tls=shared.tls) as client:
            assert client.call(Tally.add, 1) == 4


def test_a_blocking_node_starts_without_a_quorum_and_calls_raise_not_served(settings):
    founders = {id: f"127.0.0.1:{port}" for id, port in enumerate(free_ports(2), 1)}
    alone = replace(settings, node=1, listen="", founders=founders, group=GroupOptions(request_seconds=0.1))
    with BlockingNode(Service(settings=alone)) as node, pytest.raises(NotServedError):
        node.kv.set("a", 1)


def test_a_failed_start_raises_its_error_and_leaves_nothing_open(app, settings, monkeypatch):
    threads = set(threading.enumerate())
    with pytest.raises(TypeError, match="expected a Service"):
        BlockingNode(Tally)
    monkeypatch.setenv("PYRAFT_NODE", "first")
    with pytest.raises(SettingsError, match="PYRAFT_NODE"):
        BlockingNode(Service())
    monkeypatch.delenv("PYRAFT_NODE")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        clashing = replace(settings, client_listen=f"127.0.0.1:{taken.getsockname()[1]}")
        with pytest.raises(OSError):  # noqa: PT011 - Its text depends on the system.
            BlockingNode(Service(Tally, settings=clashing))
    with BlockingNode(app) as node:
        with pytest.raises(RuntimeError, match="runs already"):
            BlockingNode(app)
        with pytest.raises(DirectoryLockedError):
            BlockingNode(Service(Tally, settings=settings))
        assert node.call(Tally.add, 1) == 1
    blocking_until(lambda: set(threading.enumerate()) <= threads)


def test_closing_a_blocking_node_unblocks_threads_that_wait_watch_or_hold_a_lock(app):
    has_lock = threading.Event()

    def hold():
        with node.lock("lock"):
            has_lock.set()
            blocking_until(lambda: False)

    with ThreadPoolExecutor(3) as pool, BlockingNode(app) as node:
        waiter, watcher, holder = pool.submit(node.wait), pool.submit(next, node.kv.watch()), pool.submit(hold)
        assert has_lock.wait(30)
    assert waiter.result() is True
    assert isinstance(watcher.exception(), NotServedError)
    assert isinstance(holder.exception(), LockLostError)


def test_the_nodes_own_thread_may_call_close_but_not_make_blocking_calls(app):
    async def misuse(_):
        with pytest.raises(RuntimeError, match="the node's own thread"):
            node.kv.get("a")
        node.close()

    with BlockingNode(app) as node:
        node.run(misuse)
        assert node.wait(30)


@pytest.mark.parametrize("cause", [OSError("the disk is gone"), SystemExit(3)])
def test_blocking_node_wait_raises_the_exception_that_made_the_node_fail(app, cause):
    async def fail(inner):
        if isinstance(cause, SystemExit):
            raise cause
        inner.host.fail(cause)

    with BlockingNode(app) as node:
        app.while_running(fail)
        for timeout in 30, 0:
            with pytest.raises(type(cause)) as raised:
                node.wait(timeout)
            assert raised.value is cause
        with pytest.raises(NotServedError):
            node.kv.get("a")


def test_a_failing_close_raises_only_once_and_the_service_can_be_started_again(app, monkeypatch):
    async def close_and_fail(host):
        monkeypatch.undo()
        await host.close()
        raise TimeoutError("a thread hangs")

    node = BlockingNode(app)
    monkeypatch.setattr(Host, "close", close_and_fail)
    with pytest.raises(TimeoutError, match="a thread hangs"):
        node.close()
    node.close()
    with BlockingNode(app) as again:
        assert again.call(Tally.add, 1) == 1


@pytest.mark.parametrize(("timeout", "error"), [(-1, ValueError), ("1", TypeError)])
def test_wait_refuses_a_bad_timeout(app, timeout, error):
    with BlockingNode(app) as node, pytest.raises(error, match="timeout"):
        node.wait(timeout)


def test_a_plain_with_on_a_service_raises_an_error_that_suggests_blocking_node(app):
    with pytest.raises(TypeError, match="BlockingNode"), app:
        pass
    assert not isinstance(app, AbstractContextManager)
    assert not hasattr(app, "__enter__")

    class Mixin:
        def __enter__(self):
            return "its own methods"

        def __exit__(self, *_):
            pass

    class Blocking(Service, Mixin):
        pass

    with Blocking() as result:
        assert result == "its own methods"


PROLOGUE = """
import os, signal, sys, threading
from pyraft.service import BlockingNode, Service, Settings
app = Service(settings=Settings(data_dir="data", listen="127.0.0.1:0", client_listen="127.0.0.1:0", tick_seconds=0.02))
"""
EXIT = """
@app.while_running
async def report(inner):
    try:
        while True:
            await inner.changed()
    finally:
        print("stopped")

def outlive_main(node):
    threading.main_thread().join()
    print(node.kv.get("a"))

node = BlockingNode(app)
node.kv.set("a", "served")
threading.Thread(target=outlive_main, args=[node]).start()
del node
"""
STUBBORN = """
import asyncio
from contextlib import suppress

async def ignore_cancellation():
    while True:
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(60)

async def start(_):
    return asyncio.create_task(ignore_cancellation())

with BlockingNode(app) as node:
    task = node.run(start)
print(node.wait(0), task.done())
"""
FORK = """
with BlockingNode(app) as node:
    if os.fork() == 0:
        try:
            node.kv.get("a")
        except RuntimeError:
            print("refused")
        sys.exit()
    os.wait()
    print(node.kv.get("a", "served"))
"""
CTRL_C = """
import asyncio
from pyraft.service import Node
open_node = Node.open

async def open_and_hang(node):
    await open_node(node)
    await asyncio.sleep(0.1)
    signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
    await asyncio.Event().wait()

signal.signal(signal.SIGINT, signal.default_int_handler)
Node.open = open_and_hang
try:
    BlockingNode(app)
except KeyboardInterrupt:
    print("interrupted")
Node.open = open_node
print(BlockingNode(app).kv.get("a", "served"))
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("program", "expected"),
    [
        pytest.param(EXIT, "served stopped", id="exit"),
        pytest.param(STUBBORN, "True False", id="a task that ignores its cancellation"),
        pytest.param(FORK, "refused served", id="fork", marks=pytest.mark.posix),
        pytest.param(CTRL_C, "interrupted served", id="Ctrl-C", marks=pytest.mark.posix),
    ],
)
def test_the_process_ends_cleanly_after_main_exits_a_fork_ctrl_c_or_an_uncancellable_task(program, expected, tmp_path):
    done = subprocess.run(
        [sys.executable, "-c", PROLOGUE + program],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert (done.returncode, done.stdout.split()) == (0, expected.split()), done.stderr
    assert "Traceback" not in done.stderr
