"""Closing and cancelling Client, ClientServer and BlockingHost: calls end, and no task, socket or thread leaks."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import subprocess
import sys
import threading
from concurrent.futures import Future, wait
from contextlib import asynccontextmanager, suppress

import pytest
import trustme
from certificates import files
from host_cluster import Notebook
from real_hosts import TICK, free_addresses
from waiting import until

from pyraft.host import (
    BlockingHost,
    Client,
    ClientLimits,
    ClientServer,
    Host,
    HostOptions,
    Listener,
    NotServedError,
    serve_clients,
)

ALONE = HostOptions(
    cluster="c", node=1, data_dir=None, founders={1: "127.0.0.1:1"}, listen="127.0.0.1:0", tick_seconds=TICK
)
TURNS = range(16)


@pytest.fixture(params=["asyncio", "uvloop"])
def run(request):
    """Run a scenario; nothing may reach the loop's exception handler."""
    factory = asyncio.SelectorEventLoop if request.param == "asyncio" else pytest.importorskip("uvloop").new_event_loop

    def run(scenario):
        problems = []
        with asyncio.Runner(loop_factory=factory) as runner:
            runner.get_loop().set_exception_handler(lambda _, context: problems.append(context))
            result = runner.run(asyncio.wait_for(scenario, 60))
        assert problems == []
        return result

    return run


@pytest.fixture(params=["plain", pytest.param("tls", marks=pytest.mark.long)])
def tls(request, tmp_path):
    """The certificates of a name, or None."""
    if request.param == "plain":
        return lambda _: None
    authority = trustme.CA()
    return lambda name: files(tmp_path, name, authority)


def connections():
    """Copies of the TCP sockets of this process, connected or not."""
    for fd in map(int, os.listdir("/dev/fd")):
        with suppress(OSError):
            copy = os.dup(fd)
            try:
                end = socket.socket(fileno=copy)
            except OSError:
                os.close(copy)
                continue
            with end:
                if end.family == socket.AF_INET and end.type == socket.SOCK_STREAM:
                    yield end


def inodes():
    return {os.fstat(end.fileno()).st_ino for end in connections()}


@asynccontextmanager
async def nothing_left():
    tasks, sockets = asyncio.all_tasks(), inodes()
    yield
    await until(lambda: asyncio.all_tasks() <= tasks and inodes() <= sockets)


@asynccontextmanager
async def served():
    async with await Host.open(ALONE) as host:
        group = await host.open_group("g", Notebook())
        await group.propose(b"x")
        yield group


async def turns(count):
    for _ in range(count):
        await asyncio.sleep(0)


async def cancel_after(count, work):
    task = asyncio.ensure_future(work)
    await turns(count)
    task.cancel()
    await asyncio.wait([task])
    assert task.cancelled() or task.exception() is None


@pytest.mark.slow
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_closing_a_client_at_any_step_of_connecting_leaks_no_task_or_socket(run, tls, is_cancelled):
    async def scenario():
        certificates = tls("client")
        async with served() as group, await serve_clients(group, "127.0.0.1:0", tls=tls("node-1")) as server:
            for count in TURNS:
                async with nothing_left():
                    client = Client([server.address], tls=certificates)
                    request = client.propose(b"x")
                    await turns(count)
                    await (cancel_after(1, client.close()) if is_cancelled else client.close())
                    assert isinstance(request.exception(), NotServedError | None)

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_closing_a_server_at_any_step_of_accepting_leaks_no_task_or_socket(run, tls, is_cancelled):
    async def scenario():
        own, certificates = tls("node-1"), tls("client")
        async with served() as group:
            for count in TURNS:
                async with nothing_left():
                    server = await serve_clients(group, "127.0.0.1:0", tls=own)
                    async with Client([server.address], tls=certificates) as client:
                        request = client.propose(b"x")
                        await turns(count)
                        await (cancel_after(1, server.close()) if is_cancelled else server.close())
                    request.exception()

    run(scenario())


def test_closing_a_host_at_any_step_of_connecting_to_a_peer_leaks_no_task_or_socket(run, tls):
    async def scenario():
        founders = dict(enumerate(free_addresses(2), 1))
        first, second = (
            HostOptions(cluster="c", node=id, data_dir=None, founders=founders, tls=tls(f"node-{id}")) for id in (1, 2)
        )
        async with nothing_left(), await Host.open(first):
            for count in TURNS:
                async with await Host.open(second) as host:
                    await host.open_group("g", Notebook())
                    await turns(count)

    run(scenario())


def test_closing_a_client_server_during_its_start_leaks_no_task_or_socket(run):
    async def scenario():
        async with nothing_left():
            server = ClientServer(ClientLimits())
            starting = asyncio.create_task(server.start("localhost:0"))
            await turns(1)
            await server.close()
            await asyncio.gather(starting, return_exceptions=True)
        async with server:
            await server.start("127.0.0.1:0")
            with pytest.raises(RuntimeError, match="open already"):
                await server.start("127.0.0.1:0")

    run(scenario())


@pytest.mark.slow
def test_peer_and_client_connections_set_tcp_nodelay(run, tls):
    async def scenario():
        before = inodes()
        founders = dict(enumerate(free_addresses(2), 1))
        first, second = (
            HostOptions(
                cluster="c", node=id, data_dir=None, founders=founders, tls=tls(f"node-{id}"), tick_seconds=TICK
            )
            for id in (1, 2)
        )
        async with await Host.open(first) as one, await Host.open(second) as two:
            groups = [await host.open_group("g", Notebook()) for host in (one, two)]
            await groups[0].propose(b"x")
            servers = [await serve_clients(group, "127.0.0.1:0", tls=first.tls) for group in groups]
            async with servers[0], servers[1], Client([one.address for one in servers], tls=tls("client")) as client:
                await client.propose(b"x")
                found = []
                for end in connections():
                    with suppress(OSError):
                        if end.getpeername() and os.fstat(end.fileno()).st_ino not in before:
                            found.append(end.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY))
        assert len(found) >= 6
        assert all(found)

    run(scenario())


@pytest.fixture
def address():
    """The client port of a host in another thread."""
    with BlockingHost(ALONE) as host:
        server = host.call(serve_clients(host.open_group("g", Notebook()).group, "127.0.0.1:0")).result()
        yield server.address
        host.call(server.close()).result()


def test_client_can_be_reused_in_successive_event_loops(run, address):
    client = Client([address])

    async def write():
        return await client.propose(b"x")

    assert [run(write()) for _ in range(3)] == [b"1", b"2", b"3"]
    run(client.close())


def test_a_client_refuses_a_second_loop_while_its_own_is_open(run, address):
    client = Client([address])

    async def write():
        return await client.propose(b"x")

    with asyncio.Runner() as first:
        assert first.run(write()) == b"1"
        with pytest.raises(RuntimeError, match="belongs to another event loop"):
            run(write())
        assert first.run(write()) == b"2"
        first.run(client.close())


def test_client_still_proposes_after_its_background_tasks_are_cancelled(run, address):
    async def scenario():
        others = asyncio.all_tasks()
        async with Client([address]) as client:
            assert await client.propose(b"x") == b"1"
            for task in (tasks := asyncio.all_tasks() - others):
                task.cancel()
            await asyncio.wait(tasks)
            assert await client.propose(b"x") == b"2"

    run(scenario())


def in_listener(call):
    """Return the outcome of `call(host, group)` in an event, and the host and group."""
    outcome = Future()

    class Events(Listener):
        def snapshot_made(self, index):
            try:
                outcome.set_result(call(host, group))
            except Exception as error:
                outcome.set_exception(error)

    host = BlockingHost(ALONE)
    group = host.open_group("g", Notebook(), listener=Events())
    group.propose(b"x").result()
    host.call(group.group.snapshot())
    assert not wait([outcome], 30).not_done
    return outcome, host, group


@pytest.mark.slow
@pytest.mark.parametrize(
    ("call", "expected"),
    [
        (lambda _, group: group.status().leader, 1),
        (lambda _, group: (group.announce("a", 2), group.supported("a"))[1], 2),
        (lambda _, group: group.propose(b"y").done(), False),
        (lambda host, _: host.close(), None),
    ],
)
def test_listener_can_make_non_waiting_calls_on_a_blocking_host(call, expected):
    outcome, host, _ = in_listener(call)
    with host:
        assert outcome.result() == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    "call",
    [
        lambda _, group: group.propose(b"y").result(),
        lambda _, group: group.read(int).exception(),
        lambda _, group: list(group.backup()),
        lambda host, _: host.open_group("other", Notebook()),
    ],
)
def test_blocking_call_from_a_listener_raises_runtime_error_instead_of_deadlocking(call):
    outcome, host, group = in_listener(call)
    with host:
        with pytest.raises(RuntimeError, match="would wait for itself"):
            outcome.result()
        assert group.propose(b"z").result(30)


def test_a_cancelled_call_of_a_blocking_host_ends_its_coroutine():
    began, ended = threading.Event(), threading.Event()

    async def work():
        began.set()
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()

    with BlockingHost(ALONE) as host:
        call = host.call(work())
        assert began.wait(30)
        assert call.cancel()
        assert ended.wait(30)
        assert not wait([call], 30).not_done


def test_interrupted_blocking_host_start_releases_its_thread_port_and_directory(tmp_path, monkeypatch):
    options = HostOptions(cluster="c", node=1, founders={1: free_addresses(1)[0]}, data_dir=tmp_path)
    threads, open_host = set(threading.enumerate()), Host.open

    async def interrupted(options, **more):
        host = await open_host(options, **more)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
        return host

    def interrupt(*_):
        raise KeyboardInterrupt

    if threading.current_thread() is not threading.main_thread():
        pytest.skip("signals need the main thread")
    before = signal.signal(signal.SIGUSR1, interrupt)
    monkeypatch.setattr(Host, "open", interrupted)
    try:
        with pytest.raises(KeyboardInterrupt):
            BlockingHost(options)
    finally:
        signal.signal(signal.SIGUSR1, before)
        monkeypatch.undo()
    assert not [one for one in set(threading.enumerate()) - threads if one.name == "host"]
    BlockingHost(options).close()  # the port and the directory are free


AT_EXIT = """
import atexit, sys
from host_cluster import Notebook
from pyraft.host import BlockingHost, HostOptions

options = HostOptions(cluster="c", node=1, founders={1: "127.0.0.1:1"}, listen="127.0.0.1:0", data_dir=sys.argv[1])
host = BlockingHost(options)
group = host.open_group("g", Notebook())
atexit.register(host.close)
atexit.register(lambda: print(group.propose(b"x").result(), host.call(group.group.snapshot()).result() > 0))
"""


@pytest.mark.slow
def test_a_blocking_host_works_and_closes_at_the_exit_of_the_interpreter(tmp_path):
    program = f"import sys; sys.path[:] = {sys.path!r}\n{AT_EXIT}"
    command = [sys.executable, "-c", program, tmp_path]
    done = subprocess.run(command, capture_output=True, text=True, timeout=50, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, "b'1' True\n", "")


CALLS_AT_SHUTDOWN = """
import asyncio, gc, sys
from pyraft.host import BlockingHost, Client, HostOptions, NotServedError

async def write():
    await Client(["localhost:1"], seconds=0.2).propose(b"")

class Application:
    def __init__(self):
        options = HostOptions(cluster="c", node=1, data_dir=None, founders={1: "127.0.0.1:1"}, listen="127.0.0.1:0")
        self.host = BlockingHost(options)
        self.cycle = self

    def __del__(self):
        print(sys.is_finalizing())
        try:
            self.host.end_drain()
        except NotServedError as error:
            print(error.reason)
        try:
            asyncio.new_event_loop().run_until_complete(write())
        except NotServedError:
            print("not served")

gc.collect()
gc.set_threshold(1 << 30)  # only the collection at the shutdown finds the cycle
Application()
"""


@pytest.mark.slow
def test_calls_at_the_shutdown_of_the_interpreter_fail_and_let_the_process_end():
    done = subprocess.run(
        [sys.executable, "-c", CALLS_AT_SHUTDOWN], capture_output=True, text=True, timeout=60, check=True
    )
    assert done.stdout.splitlines() == ["True", "the interpreter is shutting down", "not served"], done.stderr
