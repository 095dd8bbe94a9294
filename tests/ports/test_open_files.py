"""Ports serve a burst of clients, and keep within the process's limit on open files."""

from __future__ import annotations

import asyncio
import logging
import os
import resource
import socket
import sqlite3
import subprocess
import sys
from contextlib import AsyncExitStack, ExitStack, contextmanager, suppress
from functools import partial
from unittest.mock import patch

import pytest
from each_port import TOKEN, opened, trusting
from real_hosts import free_addresses
from waiting import blocking_until, until

from examples.raftexample.settings import parse
from pyraft.admin import http_port
from pyraft.host import Limits, SqliteStateMachine, new_event_loop
from pyraft.host.support import raise_open_files_limit
from pyraft.net.quiet_log import QuietLog
from pyraft.net.tcp import TcpServer
from pyraft.util.open_files import open_files_limit

HARD = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
HANDSHAKES = Limits().handshakes
HTTPS = ["admin, TLS", "raftexample, TLS"]

pytestmark = pytest.mark.skipif(0 <= HARD < 2048, reason="the hard limit on open files is below 2,048")


@pytest.fixture(autouse=True)
def patient_http_ports(monkeypatch):
    """No handshake times out, however slow the machine is."""
    monkeypatch.setattr(http_port, "TcpServer", partial(TcpServer, limits=Limits(handshake_seconds=600)))


def run(scenario):
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        runner.run(asyncio.wait_for(scenario, 30))


@contextmanager
def soft_limit(count):
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (count, HARD))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)


@contextmanager
def descriptors_left(count):
    """Use up all of 1,024 file descriptors, except for the last `count`."""

    def use_up():
        while (descriptor := os.open(os.devnull, os.O_RDONLY)) < 1024 - count:
            stack.callback(os.close, descriptor)
        os.close(descriptor)

    def accept(listener, accept=socket.socket.accept):
        use_up()  # The node may have closed a connection of its own meanwhile.
        return accept(listener)

    with soft_limit(1024), ExitStack() as stack, patch.object(socket.socket, "accept", accept):
        use_up()
        yield


def sockets(stack, count):
    ends = [stack.enter_context(socket.socket()) for _ in range(count)]
    for end in ends:
        end.setblocking(False)
    return ends


async def connect(port, *ends):
    """Connect each socket, say nothing, and return once the port holds the last one."""
    for end in ends:
        await asyncio.get_running_loop().sock_connect(end, ("127.0.0.1", port.number))
        for _ in range(8):  # lets the port close a handshake that it has dropped
            await asyncio.sleep(0)
    await until(lambda: ends[-1].getsockname()[1] in port.sockets())


def is_open(end):
    try:
        return end.recv(1) != b""
    except BlockingIOError:
        return True
    except ConnectionResetError:
        return False


@pytest.mark.long
@pytest.mark.parametrize("name", HTTPS)
def test_a_pool_of_tls_connections_that_opens_at_once_is_served(tmp_path, name):
    async def get(port, end):
        reader, writer = await asyncio.open_connection(sock=end.dup(), ssl=trusting(), server_hostname="")
        try:
            path = port.url.split("/", 3)[3]
            writer.write(f"GET /{path} HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: Bearer {TOKEN}\r\n\r\n".encode())
            return (await reader.readline()).split()[1]
        finally:
            writer.transport.abort()

    async def scenario():
        async with opened(name, tmp_path) as port:
            with soft_limit(1024), ExitStack() as stack:
                ends = sockets(stack, 100)
                await connect(port, *ends)
                assert await asyncio.gather(*(get(port, end) for end in ends)) == [b"200"] * 100

    run(scenario())


async def connect_without_token(stack, port):
    """Finish a TLS handshake and a health check, and stay connected."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port.number, ssl=trusting())
    stack.callback(lambda kept: kept.transport.abort(), writer)  # a writer that is collected closes its connection
    writer.write(b"GET /-/health HTTP/1.1\r\nHost: x\r\n\r\n")
    assert b" 200 " in await reader.readline()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("limit", "cap", "strangers", "kept"),
    [
        pytest.param(1023, 512, 0, HANDSHAKES, id="low limit"),
        pytest.param(1024, 512, 0, 128 + 32 - 1, id="empty port"),
        pytest.param(1024, 100, 0, 100, id="capped"),
        pytest.param(1024, 512, 10, 128 + 32 - 1 - 10, id="strangers take slots"),
        pytest.param(1024, 512, 100, HANDSHAKES, id="few free slots"),
    ],
)
def test_extra_tls_handshakes_may_use_free_connection_slots_only_if_the_file_limit_is_at_least_1024(
    tmp_path, monkeypatch, limit, cap, strangers, kept
):
    monkeypatch.setattr(http_port, "_MAX_HANDSHAKES", cap)

    async def scenario():
        async with opened("admin, TLS", tmp_path) as port:  # one caller is connected
            with soft_limit(limit), ExitStack() as stack:
                for _ in range(strangers):
                    await connect_without_token(stack, port)
                ends = sockets(stack, 170)
                await connect(port, *ends)
                await until(lambda: not any(map(is_open, ends[:-kept])))
                assert all(map(is_open, ends[-kept:]))

    run(scenario())


@pytest.mark.slow
def test_the_oldest_pending_handshakes_are_dropped_when_descriptors_run_short(tmp_path):
    async def scenario():
        async with opened("admin, TLS", tmp_path) as port:
            with soft_limit(1024), ExitStack() as stack:
                *early, late = ends = sockets(stack, 101)
                await connect(port, *early)
                with descriptors_left(32):
                    await connect(port, late)
                await until(lambda: not any(map(is_open, ends[:-HANDSHAKES])))
                assert all(map(is_open, ends[-HANDSHAKES:]))

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("name", ["client", "client, TLS", "raftexample", "raftexample, TLS", "shardkv page"])
def test_a_client_port_refuses_new_connections_when_few_descriptors_remain(tmp_path, caplog, name):
    async def scenario():
        async with opened(name, tmp_path) as port:
            with ExitStack() as stack:
                refused, later = sockets(stack, 2)
                with descriptors_left(32):
                    await asyncio.get_running_loop().sock_connect(refused, ("127.0.0.1", port.number))
                    await until(lambda: not is_open(refused))
                    assert "ulimit -n" in caplog.text
                    await port.call()
                with descriptors_left(40):
                    await connect(port, later)

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("name", ["node", "admin"])
def test_node_and_admin_ports_accept_connections_when_few_descriptors_remain(tmp_path, name):
    async def scenario():
        async with opened(name, tmp_path) as port:
            with ExitStack() as stack:
                (end,) = sockets(stack, 1)
                with descriptors_left(32):
                    await connect(port, end)

    run(scenario())


@pytest.mark.slow
def test_a_port_accepts_again_after_the_descriptors_have_run_out(caplog):
    class Greeter(asyncio.Protocol):
        def connection_made(self, transport):
            transport.write(b"!")
            transport.close()

    async def scenario():
        loop, log = asyncio.get_running_loop(), QuietLog(logging.getLogger("pyraft"))
        server = TcpServer(socket.AF_INET, ("127.0.0.1", 0), Greeter, None, log)
        async with AsyncExitStack() as stack:
            stack.push_async_callback(server.close)
            early, late = sockets(stack, 2)
            with soft_limit(0):
                await loop.sock_connect(early, server.place)
                await until(lambda: "cannot accept a connection" in caplog.text)
            assert "ulimit -n" in caplog.text
            await loop.sock_connect(late, server.place)
            assert await loop.sock_recv(late, 1) == b"!"

    run(scenario())


class Notes(SqliteStateMachine):
    def apply_request(self, connection, request):
        return b""


def test_a_sqlite_open_error_mentions_ulimit_only_when_descriptors_run_short(tmp_path):
    class Attaching(Notes):
        def set_up_connection(self, connection):
            connection.execute("ATTACH ? AS other", [str(tmp_path / "missing" / "other.db")])

    with pytest.raises(sqlite3.OperationalError, match="unable to open") as raised:
        Attaching(tmp_path / "attaching")
    assert "ulimit" not in str(raised.value)

    texts = []
    for left in range(1, 6):
        with descriptors_left(left), suppress(OSError):  # an OSError says "Too many open files" by itself
            try:
                Notes(tmp_path / str(left)).close()
            except sqlite3.OperationalError as error:
                texts.append(str(error))
    assert texts
    assert all("ulimit -n" in text for text in texts)


def test_raise_open_files_limit_raises_the_soft_limit_and_never_lowers_it():
    with soft_limit(256):
        raise_open_files_limit()
        assert resource.getrlimit(resource.RLIMIT_NOFILE) == (1024, HARD)
        raise_open_files_limit(512)
        assert open_files_limit() == 1024


def test_max_clients_defaults_to_half_the_current_open_files_limit():
    with soft_limit(600):
        assert parse([]).max_clients == 300


@pytest.mark.long
@pytest.mark.skipif(not hasattr(resource, "prlimit"), reason="this system does not show another process's limits")
@pytest.mark.parametrize(
    ("module", "raised"), [("pyraft", 1024), ("examples.raftexample", 2048), ("examples.shardkv", 2048)]
)
def test_serve_raises_the_soft_limit_within_the_hard_limit(tmp_path, module, raised):
    peer, clients, admin = free_addresses(3)
    arguments = {
        "pyraft": [],
        "examples.raftexample": [f"--cluster=http://{peer}", "--port=0", f"--data-dir={tmp_path}"],
        "examples.shardkv": [
            *("--id=1", f"--cluster=1={peer}", f"--servers={clients}", f"--listen={clients}", f"--data-dir={tmp_path}")
        ],
    }[module]
    settings = {"DATA_DIR": tmp_path, "LISTEN": peer, "CLIENT_LISTEN": clients, "ADMIN_LISTEN": admin}
    environment = os.environ | {f"PYRAFT_{name}": str(value) for name, value in settings.items()}
    limited = ["sh", "-c", 'ulimit -Sn 256; ulimit -Hn 2048; exec "$@"', "sh"]
    with subprocess.Popen([*limited, sys.executable, "-m", module, "serve", *arguments], env=environment) as node:
        try:
            blocking_until(lambda: resource.prlimit(node.pid, resource.RLIMIT_NOFILE) == (raised, 2048), seconds=30)
        finally:
            node.kill()
